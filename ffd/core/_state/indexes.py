"""The core's in-memory rows and the indexes derived from them.

`_state.persistence` extends `IndexedState` with loading and saving, and `_state.apply` adds event application. Handlers
and the scheduler read the indexes to make their decisions.

In this module, `live` is a workflow in memory, `order` is a task's index in its workflow, and `number` is an item's
index in its task. A *lane* is one project's queue of similar pending items. An item under a `max_parallel` limit needs
a *slot*, one of the places that the limit allows, before it enters a lane.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterator, Sequence
from typing import Any, Final

from ffd.core._cache.result_cache import ResultCache
from ffd.core._cluster.capacity import ClusterCapacity
from ffd.core._cluster.failure_history import FailureHistory
from ffd.core._cluster.node_health import Health, closed_text
from ffd.core._limits import Limits
from ffd.core._policy import Policy
from ffd.core._queue.deferred_work import DeferredFrees, DeferredWork
from ffd.core._queue.groups import (
    ENTRY_ATTEMPT,
    ENTRY_ITEM,
    ENTRY_RANK,
    ENTRY_TASK,
    ENTRY_WORKFLOW,
    NOWHERE,
    EligibilitySource,
    Entry,
    Lane,
    QueueKey,
    Shape,
    item_key,
)
from ffd.core._queue.ready_queue import ReadyQueue
from ffd.core._quota.accounting import UsageLedger
from ffd.core._quota.teams import TeamUsage, key_slot_to_evict, team_of
from ffd.core._quota.tenant_rules import capped_duration_ms, max_run_ms
from ffd.core._quota.tenant_tree import ONE_WORKFLOW, TenantTree
from ffd.core._role_request import compact_models, on_nodes, resources_of_rank
from ffd.core._state.allocations import Allocations
from ffd.core._workflow.computed_copies import run_dag
from ffd.core._workflow.dag import Dag, dag_of, has_queue_timer
from ffd.core._workflow.duration_estimates import DurationEstimates, estimate_key, estimate_ms
from ffd.core._workflow.live import LiveTask, LiveWorkflow, SchedulableItems
from ffd.core._workflow.path_claims import PathClaims
from ffd.core._workflow.prebuilt import PrebuiltWorkflow
from ffd.core.model import TERMINAL, Attempt, AttemptId, Item, Node, Place, Workflow
from ffd.core.spec import Request, Resources
from ffd.core.spec import Task as TaskSpec

ItemLookup = tuple[LiveWorkflow, LiveTask, Item]
AttemptLookup = tuple[LiveWorkflow, LiveTask, Item, Attempt]  # an active attempt with its workflow, task and item

LANE_PRUNE_THRESHOLD: Final = 8  # a workflow keeps references to empty lanes until it has this many lanes


class IndexedState(EligibilitySource):
    """The in-memory state of the unfinished workflows, the nodes and the ready queue.

    This class performs no I/O and never reads the clock. Its instances share no state with each other.
    """

    def __init__(self, limits: Limits | None = None, policy: Policy | None = None) -> None:
        self.limits = limits or Limits()
        self.policy = policy or Policy()
        self.is_fair = self.policy.order == "fair"  # without fair share, all projects share one queue
        self.workflows: dict[int, LiveWorkflow] = {}
        self.series: dict[str, dict[int, LiveWorkflow]] = {}  # workflows grouped by "project/name"
        self.deferred_work: dict[int, DeferredWork] = {}  # keyed by workflow ID, in round-robin order
        self.deferred_frees = DeferredFrees()
        self.prebuilt: PrebuiltWorkflow | None = None  # precomputed data for the submission in progress
        self.dags: dict[str, Dag] = {}  # keyed by the digest of the workflow definition
        self.dag_users: dict[str, int] = {}  # digest -> number of workflows in memory that use it
        self.capacity = ClusterCapacity(self.policy)
        self.nodes: tuple[Node, ...] = ()
        self.has_node_rows = True  # False if the nodes were loaded from storage format 1
        self.updated_count = 0  # nodes added, removed or changed since the last full inventory event
        self.health = Health()
        self.failures = FailureHistory()
        self.tenancy = TenantTree(self.policy.usage_half_life_ms, self.policy.gpu_weights)
        self.usage = UsageLedger()
        self.ready_queue = ReadyQueue(self.tenancy)
        self.duration_estimates = DurationEstimates(self.limits.learnt_durations_count)
        self.reservations: dict[Shape, Any] = {}  # values are `_scheduler.backfill.Reservation`, oldest first
        self.allocations = Allocations()
        self.result_cache = ResultCache()
        self.path_claims = PathClaims()
        # During a dry run, maps (workflow, task order, item) to the item's hypothetical lane.
        self.lane_overrides: dict[tuple[int, int, int], Lane] = {}
        # (workflow, task, items) for the items that got a `max_parallel` slot in this step.
        self.slot_grants: list[tuple[int, str, Sequence[int]]] = []
        self.failed_attempts: dict[AttemptId, Attempt] = {}  # the attempts that failed in this step, for its handlers
        self.recovering: dict[QueueKey, None] = {}  # the items that have a recovery hold
        self.now_ms = 0  # the latest timestamp of any step; used for estimates but never for ordering
        # Idempotency keys. Here, a *scope* is a key's full name, and a *slot* is the number of the row that stores it.
        self.keys: dict[str, tuple[str, int]] = {}  # idempotency: scope -> (payload digest, workflow)
        self.key_ring: dict[int, str] = {}  # the rows that hold idempotency keys: slot -> scope
        self.team_keys: dict[str, OrderedDict[str, tuple[int, int]]] = {}  # scope -> (sequence, slot), oldest first
        self.key_count = 0  # the sequence number of the next key
        self.numbers: dict[str, int] = {}  # "project/name" -> last run number, least recently used first
        self.unload_count = 0  # the number of `NamesUnloaded` events; `numbers` has every name only while this is 0
        self.store_identity: tuple[str, int] | None = None  # the fields of the `StoreIdentified` event
        self.first_number = 1  # minimum N for new `name.N` handles
        self.next_workflow = 1
        # The latest restore: workflows with IDs below `restored_below` number their attempts above `attempt_floor`.
        self.restored_below = self.attempt_floor = 0
        self.survivors: dict[tuple[int, str], tuple[int, ...]] = {}  # the items of `NumbersSkipped.survivors` by task
        self.item_count = 0  # items and waiting tasks in memory, limited by `limits.live_tasks_count`
        self.team_items = TeamUsage()  # `item_count` by team
        self.team_workflows = TeamUsage()
        self.stale_count = 0  # number of reports dropped because their attempt was stale; not stored
        self.keeps_rows = True  # if False, the caller stores nothing and frequent row changes are not tracked
        self._last_lookup_id: AttemptId | None = None  # the key of the cached `find` result
        self._last_lookup: ItemLookup | None = None

    # ---------------------------------------------------------------------------------------------------------- lookups

    def find(self, attempt: AttemptId) -> ItemLookup | None:
        """Return the workflow, task and item of an attempt, or None if they are not in memory.

        The last result is cached, because consecutive events often refer to the same attempt.
        """
        if attempt is self._last_lookup_id:
            return self._last_lookup
        live = self.workflows.get(attempt.workflow)
        task = live.tasks.get(attempt.task) if live is not None else None
        if live is None or task is None:
            return None
        number = attempt.item
        items = task.items
        if not 0 <= number < len(items):
            return None
        self._last_lookup = (live, task, task.mutable_item(number))
        self._last_lookup_id = attempt
        return self._last_lookup

    def _clear_lookup_cache(self) -> None:
        """Discard the cached result of `find`, because its objects may have been removed or replaced."""
        self._last_lookup_id = self._last_lookup = None

    def current(self, attempt: AttemptId) -> AttemptLookup | None:
        """Look up an active attempt by ID, and return its (workflow, task, item, attempt) objects.

        Return None if the attempt has ended or is unknown. Handlers use this to detect stale reports (invariant S11).
        """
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
    def allocation_count(self) -> int:
        """The number of attempts that hold resources."""
        return len(self.allocations)

    def is_eligible(self, entry: Entry, lane: Lane) -> bool:
        """Return whether a ready queue entry can still be scheduled from the sub-queue `lane`.

        Entries can become stale while they are queued. This happens, for example, when the task has already started, or
        when its workflow is suspended, aborted or given a different priority.

        An entry is also stale if its item has changed lanes. An item with a recovery hold belongs in a lane with an
        `owner`. An elastic gang that accepts fewer replicas belongs in a lane with `is_small`.
        """
        live = self.workflows.get(entry[ENTRY_WORKFLOW])
        if live is None or live.row.state != "running" or not live.tenant.is_open:
            return False
        order = entry[ENTRY_TASK]
        number = entry[ENTRY_ITEM]
        name = live.dag.names[order]
        items = live.tasks[name].items
        if number >= len(items) or items[number].state != "ready" or live.is_aborted(name):
            return False
        if items[number].number != entry[ENTRY_ATTEMPT]:  # the item has run since then and has a newer entry
            return False
        if self.is_fair and live.row.priority != -entry[ENTRY_RANK]:
            return False
        if self.lane_overrides and item_key(entry) in self.lane_overrides:
            return self.lane_overrides[item_key(entry)] is lane
        if (items[number].recovery is None) != (lane.kind.shape.owner is None):
            return False
        is_elastic = lane.kind.shape.gang.min_replicas
        return not is_elastic or self._accepts_smaller_gang(live.row.id, order, number) == lane.kind.shape.is_small

    def _accepts_smaller_gang(self, workflow: int, order: int, number: int) -> bool:
        return (workflow, order, number) in self.ready_queue.small

    def wants_cycle(self) -> bool:
        """Return whether the scheduler needs to run.

        It must run if the queue or the free capacity has changed, or if a pending gang has missed its estimated start
        time.
        """
        queue = self.ready_queue
        if not queue.lanes:
            return False
        return queue.is_dirty or queue.seen_version != self.capacity.version or self._is_overdue()

    def runs_from(self, workflow: int) -> int:
        """Return the index of the workflow's first task that may be scheduled, or `NOWHERE` if none may.

        No task may if the workflow is not running or its tenant is disabled. Once the workflow is bound to fail or be
        cancelled (it has a `verdict`), at most its `finally` tasks and failure handlers may.
        """
        live = self.workflows.get(workflow)
        if live is None or live.row.state != "running" or not live.tenant.is_open:
            return NOWHERE
        return live.runs_from() if live.row.verdict else 0

    @property
    def max_reservations(self) -> int:
        """The current number of reservation slots in each set (see `_scheduler.reservation_slots`)."""
        if self.policy.reservations_count and len(self.ready_queue.projects) <= 1:
            return max(self.policy.reservations_count, self.policy.project_reservations_count)
        return self.policy.reservations_count

    def _is_overdue(self) -> bool:
        """Return whether a pending gang has missed its estimated start time.

        If so, the scheduler must run again. It may lend the late gang's reserved resources to other gangs, or preempt
        running work to let the late gang start.
        """
        now_ms = self.now_ms
        # These gangs have put off preempting, because they were expected to start by `until_ms`.
        if any(until_ms <= now_ms for until_ms in self.ready_queue.preemption_deferred.values()):
            return True
        # A gang that has already preempted work only waits for its victims to stop.
        return any(
            reservation.start_at_ms <= now_ms and not reservation.victims for reservation in self.reservations.values()
        )

    def active_attempts(self) -> Iterator[tuple[AttemptId, Attempt, LiveWorkflow]]:
        """Yield (ID, attempt, workflow) for each attempt that holds resources, oldest first.

        Attempts that were loaded after a restart come in workflow order, because their original order is not stored.
        """
        for attempt, live in self.allocations.items():
            running = live.tasks[attempt.task].items[attempt.item].live
            if running is not None:
                yield attempt, running, live

    # --------------------------------------------------------------------------------------------------- indexes

    def _add_workflow(
        self, row: Workflow, tasks: dict[str, LiveTask] | None = None, dag: Dag | None = None
    ) -> LiveWorkflow:
        """Add a workflow to memory and to the indexes. Pass `tasks` and `dag` if they have already been built.

        If the workflow's tenant would exceed the limit on tenants, drop the idle tenants first.
        """
        tenancy = self.tenancy
        path = row.user_tenant or row.project
        if path not in tenancy.nodes and len(tenancy.nodes) + tenancy.new_count(path) > self.limits.tenants_count:
            tenancy.drop_idle()
            self.ready_queue.rebuild()  # the queue must not refer to the dropped tenants
        if dag is None:
            # `mended` is an updated definition from a retry or restart. `expansions` adds the sub-workflow copies.
            dag = run_dag(dag_of(row.mended) if row.mended else self.dags[row.spec], row.expansions)
        prebuilt = self.prebuilt
        if prebuilt is not None and prebuilt.dag is dag:
            tasks = prebuilt.tasks
        live = LiveWorkflow(row, dag, tenancy.tenant(path), tasks)
        if row.state not in TERMINAL:
            tenancy.charge(live.tenant, ONE_WORKFLOW)
        self.workflows[row.id] = live
        self.series.setdefault(live.series, {})[row.id] = live
        self.dag_users[row.spec] = self.dag_users.get(row.spec, 0) + 1
        self.team_workflows.add(team_of(row.project), 1)
        self._count_live_items(row, len(live.tasks))
        return live

    def _count_live_items(self, row: Workflow, change: int) -> None:
        """Add `change` to the number of items in memory, both in total and for the workflow's team."""
        if change:
            self.item_count += change
            self.team_items.add(team_of(row.project), change)

    def _count_ended_task(self, live: LiveWorkflow, task: LiveTask, by: int = 1) -> None:
        """Count a task as ended, both in its workflow and in the tasks that depend on it. `by=-1` undoes that."""
        vertex = task.vertex
        outcome = task.outcome
        if vertex.is_final:  # a `finally` task
            live.finally_left -= by
        else:
            live.main_left -= by
        for name, accepted_outcomes in vertex.children:
            child = live.tasks[name]
            child.unfinished_needs -= by
            if outcome in accepted_outcomes:
                child.unmet -= by  # the dependencies that have not ended with an accepted outcome

    @staticmethod
    def _count_ended_item(task: LiveTask, state: str, by: int = 1) -> None:
        """Count one of the task's items as ended in `state`. `by=-1` undoes that."""
        task.left -= by
        if state == "failed":
            task.failed += by
        elif state == "cancelled":
            task.cancelled += by

    def key_slot_for(self, scope: str) -> int:
        """Return the number of the row in which to store the new idempotency key `scope`.

        Choose a free row. If the limit on keys is reached, choose the row of the key to evict.
        """
        if len(self.keys) >= self.limits.idempotency_keys_count:
            return key_slot_to_evict(self.team_keys, team_of(scope))
        slot = len(self.key_ring)
        while slot in self.key_ring:  # a change of the limit can leave gaps
            slot += 1
        return slot

    def _add_idempotency_key(
        self, sequence: int, scope: str, payload_digest: str, workflow: int, slot: int = -1
    ) -> int:
        """Remember that the idempotency key `scope` belongs to `workflow`, and return the number of the key's row.

        The key replaces any key in the row `slot`. If `slot` is -1, the rows are used in rotation. `sequence` orders
        the keys by age, and `payload_digest` identifies the request that used the key.
        """
        if slot < 0:
            slot = sequence % self.limits.idempotency_keys_count
        team = team_of(scope)
        if scope in self.keys:  # loaded from an outdated row
            self._drop_idempotency_key(self.team_keys[team][scope][1])
        if slot in self.key_ring:
            self._drop_idempotency_key(slot)
        elif len(self.keys) >= self.limits.idempotency_keys_count:  # the limit was lowered
            self._drop_idempotency_key(key_slot_to_evict(self.team_keys, team))
        self.key_ring[slot] = scope
        self.keys[scope] = (payload_digest, workflow)
        self.team_keys.setdefault(team, OrderedDict())[scope] = (sequence, slot)
        self.key_count = max(self.key_count, sequence + 1)
        return slot

    def _drop_idempotency_key(self, slot: int) -> None:
        scope = self.key_ring.pop(slot)
        team = team_of(scope)
        del self.keys[scope], self.team_keys[team][scope]
        if not self.team_keys[team]:
            del self.team_keys[team]

    def resources_of(self, attempt: AttemptId, live: LiveWorkflow) -> Resources:
        """Return the resources that an attempt requests. In a dry run, this may be a hypothetical request."""
        if self.lane_overrides:
            lane = self.lane_overrides.get((attempt.workflow, live.dag.vertices[attempt.task].order, attempt.item))
            if lane is not None:
                return lane.kind.shape.ask
        return live.tasks[attempt.task].vertex_of(attempt.item).ask

    def _set_nodes(self, nodes: tuple[Node, ...]) -> None:
        self.nodes = nodes
        changed = self.capacity.replace(nodes)
        self.tenancy.set_nodes(nodes)
        self._reapply_allocations(changed)

    def _update_nodes(self, nodes: tuple[Node, ...], removed: tuple[str, ...]) -> None:
        """Add or update `nodes` and delete the `removed` nodes, in both the cluster capacity and the tenant tree."""
        version = self.capacity.inventory_version
        known = self.capacity.nodes
        old_nodes = [known[name].node for name in (*removed, *(node.name for node in nodes)) if name in known]
        changed = self.capacity.update(nodes, removed)
        self.nodes = tuple([entry.node for entry in self.capacity.order])
        if self.capacity.inventory_version != version:  # otherwise only the usage outside ffd has changed
            self.tenancy.update_nodes(old_nodes, nodes)
        self._reapply_allocations(changed)

    def _reapply_allocations(self, changed: frozenset[str]) -> None:
        """Mark the resources of active attempts as in use on the `changed` nodes, whose capacity was just reset."""
        self.ready_queue.recheck_preemption()
        if not changed:
            return
        for attempt_id, attempt, live in self.active_attempts():
            self.capacity.allocate(*on_nodes(self.resources_of(attempt_id, live), attempt.places, changed))

    def _sync_node_health(self, node: str) -> None:
        """Allow or forbid scheduling on a node, depending on whether it is cordoned or quarantined.

        When a node becomes unschedulable, the scheduler runs again to replan the reservations that used the node. Gangs
        that were waiting behind those reservations may then be able to start.
        """
        mark = self.health.mark(node)
        self.capacity.withhold(node, mark.quarantined_gpus)
        self.capacity.schedule_drain(node, mark.planned_drain.at_ms if mark.planned_drain else 0)
        reason = closed_text(mark)
        if reason:
            if node not in self.capacity.closed:
                self.ready_queue.mark_dirty()
            self.capacity.close(node, reason)
        else:
            self.capacity.open(node)
            self.ready_queue.recheck_preemption()

    def models_of(self, places: tuple[Place, ...], ask: Resources) -> tuple[str, ...]:
        """Return the GPU model of each replica in `places`, or a single entry if all replicas use the same model.

        Return `()` if `ask` has no GPUs. Replicas without GPUs do not count, and have the model "" in a list.
        """
        if not ask.gpu_count:
            return ()
        models = tuple(self.capacity.nodes[place.node].node.gpu_type for place in places)
        return compact_models(models, ask)

    def models_after_move(self, attempt: Attempt, rank: int, place: Place, ask: Resources) -> tuple[str, ...]:
        """Return the attempt's GPU models after moving one replica to `place`.

        The replica keeps its previous model if the new node is not in the inventory.
        """
        target = self.capacity.nodes.get(place.node)
        if not resources_of_rank(ask, rank).gpu_count or target is None:
            return attempt.models
        models = list(attempt.models if len(attempt.models) > 1 else attempt.models * len(attempt.places))
        models[rank] = target.node.gpu_type
        return compact_models(tuple(models), ask)

    # ------------------------------------------------------------------------------------- ready queue and max_parallel

    def lane_of(self, live: LiveWorkflow, name: str, is_small: bool = False, number: int = 0) -> Lane:
        """Return the sub-queue (lane) of the ready queue in which an item of the named task waits. See `lane_for`."""
        return self.lane_for(live, live.spec_of(name, number), is_small, self.lane_owner(live, name, number))

    def lane_owner(self, live: LiveWorkflow, name: str, number: int) -> QueueKey | None:
        """Return the item's queue key if it has a recovery hold, and otherwise None.

        The key gives the item a lane of its own, so that no similar gang can use the held resources.
        """
        task = live.tasks[name]
        has_hold = number < len(task.items) and task.items[number].recovery is not None
        return (live.row.id, task.vertex.order, number) if has_hold else None

    def lane_for(
        self, live: LiveWorkflow, task: TaskSpec, is_small: bool, owner: QueueKey | None = None, *, joins: bool = False
    ) -> Lane:
        """Return the sub-queue (lane) of the ready queue in which a task with this definition waits.

        Tasks share a lane if they have the same project, equal resource requests and similar durations. A task that
        must be placed near another task shares a lane only within its own workflow. `is_small` selects the lane for
        elastic gangs that already accept fewer replicas. `owner` is the result of `lane_owner`. Set `joins` if the task
        is about to enter the lane, so that the lane's expected duration covers it.
        """
        policy = self.policy
        duration_ms = 0
        # Backfilled work must end on time, so prefer the enforced timeout to an estimate.
        if policy.backfill and policy.reservations_count:
            duration_ms = task.timeouts.run_ms or self.duration_estimates.queue_means(live.series).get(task.name, 0)
            if self.tenancy.rules_count:  # The project may have a maximum run time.
                duration_ms = capped_duration_ms(live.tenant, duration_ms) or max_run_ms(live.tenant)
        follows = live.row.id if task.gang.topology_with else 0  # With 0, workflows can share the lane.
        project = live.tenant.path if self.is_fair else ""
        lane = self.ready_queue.lane(task.resources, task.gang, follows, is_small, duration_ms, project, owner)
        if joins and duration_ms > lane.kind.duration_ms:
            self.ready_queue.raise_duration(lane.kind, duration_ms)
        return lane

    def rank(self, live: LiveWorkflow, name: str) -> int:
        """Return the task's primary sort key in its project's queue. Lower values are scheduled first.

        The key is the negated workflow priority, or the estimated duration for shortest job first, or 0 for FIFO.
        """
        if self.policy.order == "sjf":
            declared_ms = live.dag.tasks[name].timeouts.run_ms
            mean = self.duration_estimates.queue_means(live.series).get(estimate_key(name, declared_ms), 0)
            return estimate_ms(declared_ms, mean)
        return -live.row.priority if self.is_fair else 0

    def critical_path_ms(self, live: LiveWorkflow, order: int) -> int:
        """Return the estimated duration of the longest chain of dependent tasks that starts at task index `order`."""
        if not live.critical_paths:
            estimates = self.duration_estimates.queue_means(live.series)
            if estimates:
                live.critical_paths = live.dag.estimated_critical_paths(estimates)
            else:
                live.critical_paths = live.dag.critical_paths()
        return live.critical_paths[order]

    def _queue(self, live: LiveWorkflow, name: str, numbers: Sequence[int]) -> None:
        """Enqueue task instances (items) that have become ready. `numbers` holds their indices in ascending order.

        If the task uses the result cache, the items first wait for a cache lookup, and only the misses are enqueued.
        Items that have their own resource requests wait in the same list until those are computed.
        """
        spec = live.tasks[name].vertex.spec
        if (spec.cache is None or live.row.no_cache) and not spec.request_fields:
            self.enter_queue(live, name, numbers)
        elif numbers:
            self.deferred_work_for(live).cache_lookups.append((name, numbers))

    def enter_queue(self, live: LiveWorkflow, name: str, numbers: Sequence[int]) -> None:
        """Add ready task instances (items) to the queue. Items beyond the `max_parallel` limit are added later."""
        self._enqueue_granted(live, live.request_slots(name, numbers))

    def _runnable_items(self, live: LiveWorkflow, name: str) -> list[int]:
        """Return the indices of a task's ready instances (items), except those that still need a cache lookup."""
        ready = [number for number, item in enumerate(live.tasks[name].items) if item.state == "ready"]
        if live.artifact_checks:
            ready = [number for number in ready if (name, number) not in live.artifact_checks]
        deferred = self.deferred_work.get(live.row.id)
        if deferred is None or not deferred.cache_lookups:
            return ready
        awaiting_lookup = deferred.awaiting_cache_lookup(name)
        return [number for number in ready if number not in awaiting_lookup]

    def _push_batch(self, live: LiveWorkflow, placed: SchedulableItems) -> None:
        """Enqueue the task instances in `placed`, which holds (task name, item indices) pairs.

        At most `limits.portion_count` instances per task are enqueued now. `queue_more` adds the rest later.
        """
        batch_size = self.limits.portion_count
        for name, numbers in placed:
            if len(numbers) > batch_size:
                self.deferred_work_for(live).queue.append((name, numbers[batch_size:]))
            self._push(live, [(name, numbers[:batch_size])])

    def deferred_work_for(self, live: LiveWorkflow) -> DeferredWork:
        """Return the record of the workflow's work that is postponed to later steps. Create the record if needed."""
        deferred = self.deferred_work.get(live.row.id)
        if deferred is None:
            deferred = self.deferred_work[live.row.id] = DeferredWork()
        return deferred

    def end_turn(self, workflow: int) -> None:
        """Move a workflow to the back of the postponed-work queue, so that large workflows take turns.

        Remove the workflow from that queue if it has no postponed work left.
        """
        deferred = self.deferred_work.pop(workflow, None)
        if deferred:
            self.deferred_work[workflow] = deferred

    def queue_more(self, live: LiveWorkflow) -> int:
        """Add the next batch of a large fan-out's instances (items) to the ready queue.

        To keep each step of the state machine short, `_push_batch` enqueues only the first batch and postpones the
        rest. Return the number of items in this batch, including any that were skipped because they are no longer
        ready.
        """
        name, numbers = self.deferred_work[live.row.id].queue.popleft()
        items = live.tasks[name].items
        count = self.limits.portion_count
        self._push(live, [(name, [number for number in numbers[:count] if items[number].state == "ready"])])
        if len(numbers) > count:
            self.deferred_work[live.row.id].queue.appendleft((name, numbers[count:]))
        return min(len(numbers), count)

    def _release_slot(self, live: LiveWorkflow, name: str, number: int) -> None:
        """Stop counting a task instance toward `max_parallel`, and enqueue any instance that can take its place."""
        if live.slot_holders:
            self._enqueue_granted(live, live.release_slot(name, number))

    def _enqueue_granted(self, live: LiveWorkflow, placed: SchedulableItems) -> None:
        """Enqueue the task instances in `placed`, which `max_parallel` now allows to be scheduled.

        Instances that need a `timeout.queue` or `gang.wait` timer are also recorded in `slot_grants`. Their timers
        start at the end of the current step of the state machine.
        """
        if live.dag.has_bounds:
            for name, numbers in placed:
                if live.is_bounded(name) and has_queue_timer(live.dag.tasks[name]):
                    self.slot_grants.append((live.row.id, name, numbers))
        self._push_batch(live, placed)

    def set_infeasible(self, live: LiveWorkflow, name: str, *, is_infeasible: bool) -> None:
        """Record whether a task is infeasible, which means that the current nodes and quotas can never run it.

        The pending instances of an infeasible task do not count toward `max_parallel`, so they cannot block other
        tasks. They are subject to the limit again once the task becomes feasible.
        """
        if is_infeasible:
            self._enqueue_granted(live, live.mark_infeasible(name))
            # `max_parallel` no longer delays the items, so start their timers
            if has_queue_timer(live.dag.tasks[name]):
                items = enumerate(live.tasks[name].items)
                without_timer = [number for number, item in items if item.state == "ready" and item.queued_at_ms < 0]
                self.slot_grants.append((live.row.id, name, without_timer))
            return
        key = live.row.id, live.dag.vertices[name].order
        for lane in live.lanes:
            lane.keep(lambda entry: (entry[ENTRY_WORKFLOW], entry[ENTRY_TASK]) != key)
        self.ready_queue.mark_dirty()
        deferred = self.deferred_work.get(live.row.id)
        if deferred is not None:
            deferred.queue = deque(waiting for waiting in deferred.queue if waiting[0] != name)
        self._enqueue_granted(live, live.mark_feasible(name, self._runnable_items(live, name)))

    def set_infeasible_requests(self, live: LiveWorkflow, name: str, numbers: frozenset[int]) -> None:
        """Record which of a task's per-item resource requests can never run, and reassign its `max_parallel` slots.

        Here, `numbers` holds positions in the task's `row.requests`, counted from 1. Marking the whole task as
        infeasible releases its slots, and marking it as feasible again hands them out anew.
        """
        self._enqueue_granted(live, live.mark_infeasible(name)[1:])  # only the items of other tasks
        live.infeasible_requests[name] = numbers
        self.set_infeasible(live, name, is_infeasible=False)

    def _push(self, live: LiveWorkflow, placed: SchedulableItems) -> None:
        """Put ready items into their lanes. Recovering gangs and gangs that accept fewer replicas wait separately.

        `placed` holds (task name, item indices) pairs.

        Without `gang.wait`, an elastic gang accepts fewer replicas at once.
        """
        if live.dag.has_item_requests:
            placed = live.split_by_request(placed)
        for name, numbers in placed:
            vertex = live.tasks[name].vertex_of(numbers[0] if numbers else 0)
            gang = vertex.spec.gang
            items = live.tasks[name].items
            if gang.min_replicas and not gang.wait_ms:
                self.ready_queue.small.update((live.row.id, vertex.order, number) for number in numbers)
            if any(items[number].recovery is not None for number in numbers):
                self._push_recovering(live, name, numbers)
                numbers = [number for number in numbers if items[number].recovery is None]
            if gang.min_replicas:
                reduced = [
                    number for number in numbers if self._accepts_smaller_gang(live.row.id, vertex.order, number)
                ]
                self._push_to(live, name, reduced, self.lane_for(live, vertex.spec, is_small=True, joins=bool(reduced)))
                numbers = [number for number in numbers if number not in reduced]
            self._push_to(live, name, numbers, self.lane_for(live, vertex.spec, is_small=False, joins=bool(numbers)))

    def _push_recovering(self, live: LiveWorkflow, name: str, numbers: Sequence[int]) -> None:
        """Put each item in `numbers` that has a recovery hold into a lane of its own. Ignore the other items."""
        task = live.tasks[name]
        for number in numbers:
            if task.items[number].recovery is not None:
                is_small = self._accepts_smaller_gang(live.row.id, task.vertex.order, number)
                self._push_to(live, name, [number], self.lane_of(live, name, is_small, number))

    def _push_to(self, live: LiveWorkflow, name: str, numbers: Sequence[int], lane: Lane) -> None:
        """Create queue entries for a task's items and add them to `lane`. `_queue.groups.Entry` lists the fields."""
        if numbers:
            task = live.tasks[name]
            order = task.vertex.order
            rank = self.rank(live, name)
            path_ms = self.critical_path_ms(live, order)
            admissions = self.ready_queue.admitted.get(lane.project, 0)  # to count the gangs that later overtake these
            items = task.items
            self._enter_lane(
                live,
                lane,
                [(rank, live.row.id, -path_ms, order, number, admissions, items[number].number) for number in numbers],
            )

    def _enter_lane(self, live: LiveWorkflow, lane: Lane, entries: list[Entry]) -> None:
        """Add entries to a lane, and record the lane in `live.lanes` so that the workflow's entries can be found."""
        self.ready_queue.push(lane, entries, self)
        if lane not in live.lanes:
            count = len(live.lanes)
            if count >= LANE_PRUNE_THRESHOLD and count.bit_count() == 1:  # prune at each power of two
                live.lanes = {other: None for other in live.lanes if other.count}
            live.lanes[lane] = None

    def _reorder_queue(self, source: LiveWorkflow, task: str) -> None:
        """Reorder the ready queue after a task's duration estimate has changed.

        All workflows with the same project and name as `source` share the estimate, so their pending tasks are all
        repositioned. These tasks keep any priority that they have gained by waiting.
        """
        affected = self._tasks_with_new_estimates(source, task)
        for lane in dict.fromkeys(lane for live in affected.values() for lane in live.lanes):
            for (workflow, order), entries in lane.take(affected).items():
                live = affected[workflow, order]
                name = live.dag.names[order]
                sort_key = self.rank(live, name), workflow, -self.critical_path_ms(live, order)
                updated: list[Entry] = [(*sort_key, *entry[3:]) for entry in entries]
                spec = live.dag.tasks[name]
                shape = lane.kind.shape
                if spec.request_fields:
                    spec = live.dag.vertices[name].variant(Request(shape.task_resources, shape.gang)).spec
                self._enter_lane(live, self.lane_for(live, spec, shape.is_small, shape.owner, joins=True), updated)

    def _tasks_with_new_estimates(self, source: LiveWorkflow, task: str) -> dict[tuple[int, int], LiveWorkflow]:
        """Find the tasks whose duration or critical path changes with the new estimate for `task` in `source`.

        Recompute the critical paths where that is due. The result maps (workflow ID, task index) to the workflow.
        """
        affected: dict[tuple[int, int], LiveWorkflow] = {}
        for workflow, live in self.series[source.series].items():
            live_task = live.tasks.get(task)
            orders: list[int] = []
            ending_count = 1 if live is source else 0  # the item that changed the estimate still counts as left
            if live_task is not None and live_task.left > ending_count:
                orders.append(live_task.vertex.order)
            if live.count_estimate_change():  # True once enough changes have collected to recompute the paths.
                old_paths = live.critical_paths
                live.critical_paths = []
                orders += [
                    order for order, path_ms in enumerate(old_paths) if path_ms != self.critical_path_ms(live, order)
                ]
            if orders and live.is_waiting():
                affected.update(((workflow, order), live) for order in orders)
        return affected

    def _invalidate_end_times(self, source: LiveWorkflow, task: str, *, is_first: bool) -> None:
        """Invalidate the predicted end times and reservations that were based on a task's old duration estimate.

        The estimate belongs to the task named `task` in the workflow `source`. `is_first` means that the task had no
        estimate from earlier runs before.

        A reservation is affected if it waits for one of the task's attempts to end, and has not preempted any work.
        """
        attempts = {
            attempt
            for _, attempt, live in self.allocations.of(source.tenant.path)
            if attempt.task == task and live.series == source.series
        }
        if not attempts:
            return
        self.allocations.ends.invalidate_all()
        self.allocations.gpu_ends.invalidate_all()
        for shape, reservation in list(self.reservations.items()):
            if reservation.victims or attempts.isdisjoint(reservation.counts_on):
                continue
            if is_first:  # the reservation was made without an estimate, so the next cycle replaces it
                del self.reservations[shape]
                self.ready_queue.mark_dirty()
            else:
                # Make the reservation overdue so that the next cycle rechecks it.
                self.reservations[shape] = reservation._replace(start_at_ms=self.now_ms)

    def allow_smaller_gang(self, live: LiveWorkflow, name: str, number: int) -> None:
        """Allow an elastic gang to start with fewer replicas, because its `gang.wait` period has ended."""
        if self._accepts_smaller_gang(live.row.id, live.dag.vertices[name].order, number):
            return
        self.ready_queue.small.add((live.row.id, live.dag.vertices[name].order, number))
        self._change_lane(live, name, number)

    def _change_lane(self, live: LiveWorkflow, name: str, number: int) -> None:
        """Enqueue a ready item in the lane to which it now belongs, unless it has not entered the queue yet.

        An item stays outside the queue while it waits for a check of cached artifacts, for a later step, or for a slot.
        """
        self.ready_queue.mark_dirty()
        deferred = self.deferred_work.get(live.row.id)
        if (name, number) in live.artifact_checks:
            return
        is_queued = deferred is None or deferred.is_queued(name, number)
        if live.holds_slot(name, number) and is_queued:
            self._push(live, [(name, [number])])

    def _require_full_gang(self, live: LiveWorkflow, name: str, number: int) -> None:
        """Withdraw an elastic gang's permission to start with fewer replicas.

        This is called when the gang leaves the queue, so that its next attempt again waits for all replicas first.
        """
        if self.ready_queue.small:
            self.ready_queue.small.discard((live.row.id, live.dag.vertices[name].order, number))

    def _requeue(self, live: LiveWorkflow) -> None:
        """Rebuild a workflow's queue entries after a suspension or a priority change, without creating duplicates."""
        opened = [name for name, task in live.tasks.items() if task.row.state == "open"]
        for lane in live.lanes:
            self.ready_queue.discard(live.row.id, lane)
        live.lanes = {}
        if live.row.id in self.deferred_work:
            self.deferred_work[live.row.id].queue.clear()
        self.ready_queue.mark_dirty()
        for name in opened:
            ready = self._runnable_items(live, name)
            if live.is_bounded(name):
                ready = [number for number in ready if live.holds_slot(name, number)]
            self._push_batch(live, [(name, ready)])
