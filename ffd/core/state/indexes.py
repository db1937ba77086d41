"""What the engine holds in memory: rows, and the indexes derived from them.

Written by `State` and by loading (recorded) only; read by the stages. Never here: how rows are loaded and given out
(recorded), what an event changes (state), or deciding anything.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, Final

from ffd.core.cache.result_cache import Results
from ffd.core.cluster.capacity import ClusterCapacity
from ffd.core.cluster.node_health import Health, closed_text
from ffd.core.limits import Limits
from ffd.core.model import (
    TERMINAL,
    Attempt,
    AttemptId,
    Item,
    Node,
    Place,
    Workflow,
)
from ffd.core.policy import Policy
from ffd.core.queue.deferred_work import DeferredFrees, DeferredWork
from ffd.core.queue.groups import (
    ENTRY_ATTEMPT,
    ENTRY_ITEM,
    ENTRY_RANK,
    ENTRY_TASK,
    ENTRY_WORKFLOW,
    NOWHERE,
    EligibilitySource,
    Entry,
    Lane,
    Shape,
    item_key,
)
from ffd.core.queue.ready_queue import ReadyQueue
from ffd.core.quota.tenant_tree import ONE_WORKFLOW, Tenancy
from ffd.core.spec import Resources
from ffd.core.spec import Task as TaskSpec
from ffd.core.state.allocations import Allocations
from ffd.core.workflow.dag import Dag, dag_of, has_queue_clock
from ffd.core.workflow.duration_estimates import Forecast, length_ms, name_of
from ffd.core.workflow.live import LiveTask, LiveWorkflow, Placed
from ffd.core.workflow.prebuilt import Draft

Found = tuple[LiveWorkflow, LiveTask, Item]
Current = tuple[LiveWorkflow, LiveTask, Item, Attempt]  # an attempt that is its item's live one, and whose it is

FEW_COUNT: Final = 8  # lanes of a workflow that are kept, whether or not anything is in them


class IndexedState(EligibilitySource):
    """All live workflows, the nodes, the ready queue. Instantiable any number of times; no I/O, no clock."""

    def __init__(self, limits: Limits | None = None, policy: Policy | None = None) -> None:
        self.limits = limits or Limits()
        self.policy = policy or Policy()
        self.is_fair = self.policy.order == "fair"  # else all projects stand in one line
        self.workflows: dict[int, LiveWorkflow] = {}
        self.series: dict[str, dict[int, LiveWorkflow]] = {}  # the same by `LiveWorkflow.series`
        self.unfinished: dict[int, DeferredWork] = {}  # by workflow, whose turn it is first
        self.leaving = DeferredFrees()
        self.draft: Draft | None = None  # of the workflow that is being accepted
        self.dags: dict[str, Dag] = {}
        self.dag_users: dict[str, int] = {}
        self.space = ClusterCapacity(self.policy)
        self.nodes: tuple[Node, ...] = ()
        self.has_node_rows = True  # False: they were loaded as format 1 stored them
        self.updated_count = 0  # nodes that came, went or changed since the event log last had all of them
        self.health = Health()
        self.tenancy = Tenancy(self.policy.usage_half_life_ms)
        self.lanes = ReadyQueue(self.tenancy)
        self.forecast = Forecast(self.limits.learnt_durations_count)
        self.reservations: dict[Shape, Any] = {}  # -> schedule.reserve.Reservation, oldest first; made by cycles
        self.holders = Allocations()
        self.results = Results()
        self.moved: dict[tuple[int, int, int], Lane] = {}  # in a rehearsal: (workflow, order, item) -> where it waits
        self.turns: list[tuple[int, str, Sequence[int]]] = []  # whose turn under a `max_parallel` came in this step
        self.now_ms = 0  # the latest instant of any step: for forecasts, never for order
        self.keys: dict[str, tuple[str, int]] = {}  # idempotency: scope -> (payload digest, workflow)
        self.key_ring: dict[int, str] = {}  # slot -> scope: the oldest is overwritten
        self.key_count = 0
        self.numbers: dict[str, int] = {}  # "project/name" -> last number given
        self.first_number = 1  # least N of a `name.N` that is given from now on
        self.next_workflow = 1
        self.item_count = 0  # live items and waiting tasks: what `limits.live_tasks_count` bounds
        self.stale_count = 0  # reports dropped because their attempt was not current; told, not stored
        self.keeps_rows = True  # False: who steps stores nothing, so what changes often is not noted
        self._asked: AttemptId | None = None  # the last one that was found
        self._found: Found | None = None

    # -------------------------------------------------------------------------------------------------- look-ups

    def find(self, attempt: AttemptId) -> Found | None:
        """The item an attempt belongs to, if its workflow is in memory. Several things in a row happen to the same one:
        who was found last is remembered."""
        if attempt is self._asked:
            return self._found
        live = self.workflows.get(attempt.workflow)
        task = live.tasks.get(attempt.task) if live is not None else None
        if live is None or task is None:
            return None
        number, items = attempt.item, task.items
        if not 0 <= number < len(items):
            return None
        self._asked, self._found = attempt, (live, task, task.own_item(number))
        return self._found

    def _found_other(self) -> None:
        """Whoever was found may be gone, or another."""
        self._asked = self._found = None

    def current(self, attempt: AttemptId) -> Current | None:
        """The same, only if `attempt` is its item's live attempt (S11)."""
        found = self.find(attempt)
        if found is None:
            return None
        live, task, item = found
        if item.number != attempt.attempt:
            return None
        running = item.live
        return (live, task, item, running) if running is not None else None

    def is_live(self, attempt: AttemptId) -> bool:
        return self.current(attempt) is not None

    @property
    def reserved_count(self) -> int:
        """Attempts that hold a reservation."""
        return len(self.holders)

    def is_eligible(self, entry: Entry, lane: Lane) -> bool:
        """Is this entry of a lane still true: item ready and nowhere else in the queue, workflow neither suspended nor
        doomed, priority as it is now?"""
        live = self.workflows.get(entry[ENTRY_WORKFLOW])
        if live is None or live.row.state != "running" or not live.tenant.is_open:
            return False
        order, number = entry[ENTRY_TASK], entry[ENTRY_ITEM]
        name = live.dag.names[order]
        items = live.tasks[name].items
        if number >= len(items) or items[number].state != "ready" or live.is_doomed(name):
            return False
        if items[number].number != entry[ENTRY_ATTEMPT]:  # it was admitted since, and is back with an entry of its own
            return False
        if self.is_fair and live.row.priority != -entry[ENTRY_RANK]:
            return False
        if self.moved and item_key(entry) in self.moved:
            return self.moved[item_key(entry)] is lane
        is_elastic = lane.kind.shape.gang.min_replicas
        return not is_elastic or self._is_small(live.row.id, order, number) == lane.kind.shape.is_small

    def _is_small(self, workflow: int, order: int, number: int) -> bool:
        return (workflow, order, number) in self.lanes.small

    def wants_cycle(self) -> bool:
        """Is there anything ready that the scheduler has not seen against the space there is now?"""
        lanes = self.lanes
        if not lanes.lanes:
            return False
        return lanes.is_dirty or lanes.seen_version != self.space.version or self._is_overdue()

    def runs_from(self, workflow: int) -> int:
        live = self.workflows.get(workflow)
        if live is None or live.row.state != "running" or not live.tenant.is_open:
            return NOWHERE
        return live.runs_from() if live.row.verdict else 0

    @property
    def reservations_most_count(self) -> int:
        """How many reservations there may be now."""
        own = self.policy.project_reservations_count if len(self.lanes.projects) <= 1 else 0
        return max(self.policy.reservations_count, own) if self.policy.reservations_count else 0

    def _is_overdue(self) -> bool:
        """Should a gang have started by forecast, and has not? What was kept for it may be for others meanwhile, or it
        may be due to it that others stop."""
        now_ms = self.now_ms
        if any(until_ms <= now_ms for until_ms in self.lanes.patient.values()):
            return True
        return any(found.start_at_ms <= now_ms and not found.victims for found in self.reservations.values())

    def reserved(self) -> Iterator[tuple[AttemptId, Attempt, LiveWorkflow]]:
        """All attempts that hold a reservation, oldest admission first (after a restart: in the order of workflows)."""
        for attempt, live in self.holders.items():
            running = live.tasks[attempt.task].items[attempt.item].live
            if running is not None:
                yield attempt, running, live

    # --------------------------------------------------------------------------------------------------- indexes

    def _enter(self, row: Workflow, tasks: dict[str, LiveTask] | None = None) -> LiveWorkflow:
        tenancy = self.tenancy
        if len(tenancy.nodes) + tenancy.new_count(row.project) > self.limits.tenants_count:
            tenancy.drop_idle()
            self.lanes.rebuild()  # none may hang where nobody is any more
        dag, draft = dag_of(row.mended) if row.mended else self.dags[row.spec], self.draft
        if draft is not None and draft.dag is dag:
            tasks = draft.tasks
        live = LiveWorkflow(row, dag, tenancy.tenant(row.project), tasks)
        if row.state not in TERMINAL:
            tenancy.charge(live.tenant, ONE_WORKFLOW)
        self.workflows[row.id] = live
        self.series.setdefault(live.series, {})[row.id] = live
        self.dag_users[row.spec] = self.dag_users.get(row.spec, 0) + 1
        self.item_count += len(live.tasks)
        return live

    def _settle(self, live: LiveWorkflow, task: LiveTask) -> None:
        """Count a settled task: for its workflow, and for each child whose need it meets."""
        vertex, end = task.vertex, task.end
        if vertex.is_final:
            live.finally_left -= 1
        else:
            live.main_left -= 1
        for name, ends in vertex.children:
            child = live.tasks[name]
            child.unheard -= 1
            if end in ends:
                child.unmet -= 1

    @staticmethod
    def _count_ended(task: LiveTask, state: str, by: int = 1) -> None:
        task.left -= by
        if state == "failed":
            task.failed += by
        elif state == "cancelled":
            task.cancelled += by

    def _remember(self, sequence: int, scope: str, payload_digest: str, workflow: int) -> None:
        slot = sequence % self.limits.idempotency_keys_count
        self.keys.pop(self.key_ring.pop(slot, ""), None)
        self.key_ring[slot] = scope
        self.keys[scope] = (payload_digest, workflow)
        self.key_count = max(self.key_count, sequence + 1)

    def ask_of(self, attempt: AttemptId, live: LiveWorkflow) -> Resources:
        """What a replica of this attempt holds."""
        if self.moved:
            lane = self.moved.get((attempt.workflow, live.dag.vertices[attempt.task].order, attempt.item))
            if lane is not None:
                return lane.kind.shape.ask
        return live.dag.tasks[attempt.task].resources

    def _set_nodes(self, nodes: tuple[Node, ...]) -> None:
        self.nodes = nodes
        fresh = self.space.replace(nodes)
        self.tenancy.set_nodes(nodes)
        self._take_again(fresh)

    def _update_nodes(self, nodes: tuple[Node, ...], removed: tuple[str, ...]) -> None:
        version, known = self.space.inventory_version, self.space.nodes
        gone = [known[name].node for name in (*removed, *(node.name for node in nodes)) if name in known]
        fresh = self.space.update(nodes, removed)
        self.nodes = tuple([one.node for one in self.space.order])
        if self.space.inventory_version != version:  # else others use another part of the same machines
            self.tenancy.update_nodes(gone, nodes)
        self._take_again(fresh)

    def _take_again(self, fresh: frozenset[str]) -> None:
        """What is reserved on nodes that are new or otherwise."""
        self.lanes.renew()
        for attempt_id, attempt, live in self.reserved() if fresh else ():
            there = tuple(place for place in attempt.places if place.node in fresh)
            self.space.take(there, live.dag.tasks[attempt_id.task].resources)

    def _close_or_open(self, node: str) -> None:
        """The books on free space know which nodes take no work. A gang that was promised a place there needs another,
        and others need not wait for it any more: a cycle finds out."""
        why = closed_text(self.health.mark(node))
        if why:
            if node not in self.space.closed:
                self.lanes.leave()
            self.space.close(node, why)
        else:
            self.space.open(node)
            self.lanes.renew()

    def models_of(self, places: tuple[Place, ...], ask: Resources) -> tuple[str, ...]:
        """GPU models of a placement as model.Attempt keeps them."""
        if not ask.gpu_count:
            return ()
        models = tuple(self.space.nodes[place.node].node.gpu_type for place in places)
        return models[:1] if models.count(models[0]) == len(models) else models

    def models_after_move(self, attempt: Attempt, rank: int, place: Place, ask: Resources) -> tuple[str, ...]:
        """The same, once one replica is elsewhere. What is on a node that is not in the inventory keeps its model."""
        there = self.space.nodes.get(place.node)
        if not ask.gpu_count or there is None:
            return attempt.models
        models = list(attempt.models if len(attempt.models) > 1 else attempt.models * len(attempt.places))
        models[rank] = there.node.gpu_type
        return tuple(models[:1] if models.count(models[0]) == len(models) else models)

    # ---------------------------------------------------------------------------- the ready queue, max_parallel

    def lane_of(self, live: LiveWorkflow, name: str, is_small: bool = False) -> Lane:
        """The lane of a task's items."""
        return self.lane_for(live, live.dag.tasks[name], is_small)

    def lane_for(self, live: LiveWorkflow, task: TaskSpec, is_small: bool) -> Lane:
        """The lane of items of such a task. A gang that follows another task's domain has a shape of its own."""
        policy = self.policy
        duration_ms = 0
        if policy.backfill and policy.reservations_count:  # whoever goes ahead must have ended: a time-out is a promise
            duration_ms = task.timeouts.run_ms or self.forecast.plans(live.series).get(task.name, 0)
        follows = live.row.id if task.gang.topology_with else 0
        project = live.row.project if self.is_fair else ""
        return self.lanes.lane(task.resources, task.gang, follows, is_small, duration_ms, project)

    def rank(self, live: LiveWorkflow, name: str) -> int:
        """What orders items of one project first."""
        if self.policy.order == "sjf":
            declared_ms = live.dag.tasks[name].timeouts.run_ms
            mean = self.forecast.plans(live.series).get(name_of(name, declared_ms), 0)
            return length_ms(declared_ms, mean)
        return -live.row.priority if self.is_fair else 0

    def tail_ms(self, live: LiveWorkflow, order: int) -> int:
        """How long the workflow goes on at least once this task has begun."""
        if not live.tails:
            learnt = self.forecast.plans(live.series)
            live.tails = live.dag.tails_by(learnt) if learnt else live.dag.tails()
        return live.tails[order]

    def _queue(self, live: LiveWorkflow, name: str, numbers: Sequence[int]) -> None:
        """These items became ready (ascending): they enter the queue, unless a result of theirs may be known."""
        if live.tasks[name].vertex.spec.cache is None or live.row.no_cache:
            self.enter_queue(live, name, numbers)
        elif numbers:
            self.put_off(live).recall.append((name, numbers))

    def enter_queue(self, live: LiveWorkflow, name: str, numbers: Sequence[int]) -> None:
        """These ready items are to run, as soon as `max_parallel` lets them."""
        self._move_up(live, live.ask_places(name, numbers))

    def _to_run(self, live: LiveWorkflow, name: str) -> list[int]:
        """All ready items of a task, but those of which a result may be known."""
        ready = [number for number, item in enumerate(live.tasks[name].items) if item.state == "ready"]
        left = self.unfinished.get(live.row.id)
        recalled = left.recalled(name) if left is not None and left.recall else ()
        return [number for number in ready if number not in recalled] if recalled else ready

    def _push_first(self, live: LiveWorkflow, placed: Placed) -> None:
        """What one step has room for enters the queue."""
        room = self.limits.portion_count
        for name, numbers in placed:
            if len(numbers) > room:
                self.put_off(live).queue.append((name, numbers[room:]))
            self._push(live, [(name, numbers[:room])])

    def put_off(self, live: LiveWorkflow) -> DeferredWork:
        """What a later step is to do of this workflow."""
        left = self.unfinished.get(live.row.id)
        if left is None:
            left = self.unfinished[live.row.id] = DeferredWork()
        return left

    def end_turn(self, workflow: int) -> None:
        """Others are first now."""
        left = self.unfinished.pop(workflow, None)
        if left:
            self.unfinished[workflow] = left

    def queue_more(self, live: LiveWorkflow) -> int:
        """The next ready items that are not in the queue yet enter it. Returns how many were looked at."""
        name, numbers = self.unfinished[live.row.id].queue.popleft()
        items, count = live.tasks[name].items, self.limits.portion_count
        self._push(live, [(name, [number for number in numbers[:count] if items[number].state == "ready"])])
        if len(numbers) > count:
            self.unfinished[live.row.id].queue.appendleft((name, numbers[count:]))
        return min(len(numbers), count)

    def _leave(self, live: LiveWorkflow, name: str, number: int) -> None:
        """This item needs its place under `max_parallel` no more, if it held one: others move up."""
        if live.placed:
            self._move_up(live, live.give_place(name, number))

    def _move_up(self, live: LiveWorkflow, placed: Placed) -> None:
        """These items enter the queue; the turn of those under a `max_parallel` came just now."""
        for name, numbers in placed if live.dag.has_bounds else ():
            if live.is_bounded(name) and has_queue_clock(live.dag.tasks[name]):
                self.turns.append((live.row.id, name, numbers))
        self._push_first(live, placed)

    def set_hopeless(self, live: LiveWorkflow, name: str, *, is_hopeless: bool) -> None:
        """Nothing of this task can run here, as the cluster and the quotas are; or it can again, and waits its turn."""
        if is_hopeless:
            self._move_up(live, live.despair(name))
            if has_queue_clock(live.dag.tasks[name]):  # it is not `max_parallel` that holds them back
                items = enumerate(live.tasks[name].items)
                late = [number for number, item in items if item.state == "ready" and item.queued_at_ms < 0]
                self.turns.append((live.row.id, name, late))
            return
        key = live.row.id, live.dag.vertices[name].order
        for lane in live.lanes:
            lane.keep(lambda entry: (entry[ENTRY_WORKFLOW], entry[ENTRY_TASK]) != key)
        self.lanes.leave()
        left = self.unfinished.get(live.row.id)
        if left is not None:
            left.queue = deque(waiting for waiting in left.queue if waiting[0] != name)
        self._move_up(live, live.hope(name, self._to_run(live, name)))

    def _push(self, live: LiveWorkflow, placed: Placed) -> None:
        for name, numbers in placed:
            vertex = live.tasks[name].vertex
            if vertex.spec.gang.min_replicas:
                if not vertex.spec.gang.wait_ms:
                    self.lanes.small.update((live.row.id, vertex.order, number) for number in numbers)
                is_small = [number for number in numbers if self._is_small(live.row.id, vertex.order, number)]
                self._push_to(live, name, is_small, self.lane_for(live, vertex.spec, True))
                numbers = [number for number in numbers if number not in is_small]
            self._push_to(live, name, numbers, self.lane_for(live, vertex.spec, False))

    def _push_to(self, live: LiveWorkflow, name: str, numbers: Sequence[int], lane: Lane) -> None:
        if numbers:
            task = live.tasks[name]
            order = task.vertex.order
            rank, tail_ms = self.rank(live, name), self.tail_ms(live, order)
            born = self.lanes.admitted.get(lane.project, 0)
            items = task.items
            self._enter_lane(
                live,
                lane,
                [(rank, live.row.id, -tail_ms, order, number, born, items[number].number) for number in numbers],
            )

    def _enter_lane(self, live: LiveWorkflow, lane: Lane, entries: list[Entry]) -> None:
        self.lanes.push(lane, entries, self)
        if lane not in live.lanes:
            if len(live.lanes) >= FEW_COUNT and len(live.lanes).bit_count() == 1:  # each time it doubled
                live.lanes = {other: None for other in live.lanes if other.count}
            live.lanes[lane] = None

    def _sort_anew(self, like: LiveWorkflow, task: str) -> None:
        """How long this task takes is known better now: what waits of such workflows changes to the lanes, and to the
        order, in which it would come today. What waiting earned it stays."""
        found: dict[tuple[int, int], LiveWorkflow] = {}
        for workflow, live in self.series[like.series].items():
            same, orders = live.tasks.get(task), list[int]()
            if same is not None and same.left > (live is like):
                orders.append(same.vertex.order)
            if live.are_tails_old():
                before, live.tails = live.tails, []
                orders += [order for order, tail_ms in enumerate(before) if tail_ms != self.tail_ms(live, order)]
            if orders and live.is_waiting():
                found.update(((workflow, order), live) for order in orders)
        for lane in dict.fromkeys(lane for live in found.values() for lane in live.lanes):
            for (workflow, order), entries in lane.take(found).items():
                live = found[workflow, order]
                name = live.dag.names[order]
                head = self.rank(live, name), workflow, -self.tail_ms(live, order)
                fresh: list[Entry] = [(*head, *entry[3:]) for entry in entries]
                self._enter_lane(live, self.lane_of(live, name, lane.kind.shape.is_small), fresh)

    def _forecast_anew(self, like: LiveWorkflow, task: str, *, is_first: bool) -> None:
        """The same of what runs: it will end at another time than was thought, and who waits for it will start then.
        `is_first`: nothing was learnt of this task before."""
        alike = {
            who for _, who, live in self.holders.of(like.tenant.path) if who.task == task and live.series == like.series
        }
        if not alike:
            return
        self.holders.ends.forget()
        self.holders.gpu_ends.forget()
        for shape, found in list(self.reservations.items()):
            if found.victims or alike.isdisjoint(found.counts_on):
                continue
            if is_first:  # it rests on nothing: a cycle makes another
                del self.reservations[shape]
                self.lanes.leave()
            else:
                self.reservations[shape] = found._replace(start_at_ms=self.now_ms)  # over: a cycle looks at it again

    def accept_less(self, live: LiveWorkflow, name: str, number: int) -> None:
        """This elastic gang waited for its full size as long as it wanted: fewer replicas will do from now on."""
        if self._is_small(live.row.id, live.dag.vertices[name].order, number):
            return
        self.lanes.small.add((live.row.id, live.dag.vertices[name].order, number))
        self.lanes.leave()
        left = self.unfinished.get(live.row.id)
        if live.holds_place(name, number) and (left is None or left.is_queued(name, number)):
            self._push_to(live, name, [number], self.lane_of(live, name, is_small=True))

    def _insist(self, live: LiveWorkflow, name: str, number: int) -> None:
        """The item waits no more; when it does again, it wants its full size first."""
        if self.lanes.small:
            self.lanes.small.discard((live.row.id, live.dag.vertices[name].order, number))

    def _requeue(self, live: LiveWorkflow) -> None:
        """Put what may be scheduled of this workflow into the queue afresh: entries of it were dropped while it was
        suspended, or have another priority. None stays twice."""
        opened = [name for name, task in live.tasks.items() if task.row.state == "open"]
        for lane in live.lanes:
            self.lanes.discard(live.row.id, lane)
        live.lanes = {}
        if live.row.id in self.unfinished:
            self.unfinished[live.row.id].queue.clear()
        self.lanes.leave()
        for name in opened:
            ready = self._to_run(live, name)
            if live.is_bounded(name):
                ready = [number for number in ready if live.holds_place(name, number)]
            self._push_first(live, [(name, ready)])
