"""A workflow in memory: its rows, the counters derived from them, and who holds a place under `max_parallel`.

Written by `Memory` and `State` only, read by the stages. Never here: what is stored (model), what an event changes
(state), or the queue of all workflows (ready).
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from heapq import heappop, heappush
from operator import attrgetter
from typing import Any, Final, cast

from ffd.core.model import Item, Summary, Task, Workflow
from ffd.core.queue.groups import NOWHERE, Lane
from ffd.core.quota.tenant_tree import Tenant
from ffd.core.workflow.dag import Dag, Vertex
from ffd.core.workflow.outcomes import end_of

WRONG: Final = frozenset({"failed", "cancelled"})  # states of items that a retry runs again
WAITING: Final = Task()  # the row of every task to which nothing has happened: never changed in place
SUSPENSIONS_COUNT: Final = 16  # that are told apart
NEWS_PART: Final = 8
STATE: Final = attrgetter("state")
NOBODY: Final[frozenset[str]] = frozenset()
Placed = list[tuple[str, Sequence[int]]]  # (task, numbers of its items, ascending)


class LiveTask:
    """A task row, its place in the graph, its counters. `unheard`: needs whose task has not ended. `unmet`: needs not
    yet settled as asked. `left`: items not settled. `active`: items that hold a place, `backlog`: ready ones that wait
    for one; both only where there is a `max_parallel`. `shared`: stands in `items` for each of many to which nothing
    happened yet."""

    __slots__ = (
        "active",
        "backlog",
        "cancelled",
        "failed",
        "items",
        "left",
        "row",
        "shared",
        "unheard",
        "unmet",
        "vertex",
    )

    def __init__(self, row: Task, vertex: Vertex, unmet: int = 0) -> None:
        self.row = row
        self.vertex = vertex
        self.unheard = unmet
        self.unmet = unmet
        self.left = 0
        self.failed = 0
        self.cancelled = 0
        self.active = 0
        self.items: Sequence[Item] = ()
        self.shared: Item | None = None
        self.backlog: deque[int] | None = None

    @property
    def end(self) -> str:
        """How it ended, as those see it that need it."""
        return end_of(self.vertex.spec, self.row)

    @property
    def lacks_approval(self) -> bool:
        """Does it wait for a person, or did it end while it waited? What items it has are those of an earlier round."""
        return self.row.asked_at_ms >= 0 and self.row.approval is None

    @property
    def used_count(self) -> int:
        """The highest attempt number that any of its items ever had."""
        return max(self.row.attempts_before, max((item.number for item in self.items), default=0))

    def untouched(self) -> Item:
        """What an item is before anything happened to it; such a one needs no row in the store."""
        return Item(number=self.row.attempts_before, round=self.row.since_round)

    def is_due(self, item: Item) -> bool:
        """Did it fail, or was it cancelled, before a retry that has not come to it yet? It counts as not settled
        (decision 2 has an example)."""
        return item.round < self.row.again_round and item.state in WRONG

    def make_items(self, count: int) -> None:
        """Nothing has happened to any of them. Many share one object until something does (`own_item`)."""
        item = self.untouched()
        self.items = [item] * count if count > 1 else (item,) * count
        self.shared = item if count > 1 else None

    def own_item(self, number: int) -> Item:
        """An item that may be changed."""
        item = self.items[number]
        if item is self.shared:
            item = self.untouched()
            self.set_item(number, item)
        return item

    def set_item(self, number: int, item: Item) -> None:
        if isinstance(self.items, tuple):
            self.items = (item,)
        else:
            cast("list[Item]", self.items)[number] = item

    def counts(self) -> dict[str, int]:
        """Items by state; a task that never opened counts as one in its own state. Walks only those of an open task."""
        if not self.items:
            return {self.row.state: 1}
        if self.left:
            touched = [item for item in self.items if item is not self.shared]
            found = dict(Counter(map(STATE, touched)))
            found["failed"], found["cancelled"] = self.failed, self.cancelled  # a retry has yet to come to others
            found["ready"] = found.get("ready", 0) + len(self.items) - sum(found.values())
            return {state: count for state, count in found.items() if count}
        succeeded = len(self.items) - self.failed - self.cancelled
        if self.row.state == "unapproved":
            return {"succeeded": succeeded, "unapproved": len(self.items) - succeeded}
        ends = {"succeeded": succeeded, "failed": self.failed, "cancelled": self.cancelled}
        return {state: count for state, count in ends.items() if count}


def new_tasks(dag: Dag) -> dict[str, LiveTask]:
    """All that wait, of a new workflow."""
    return {name: LiveTask(WAITING, vertex, len(vertex.spec.needs)) for name, vertex in dag.vertices.items()}


class LiveWorkflow:
    """A workflow row with its tasks. `main_left`, `finally_left`: tasks not settled.

    An item under a `max_parallel` (its task's or the workflow's) holds a place from when it may be scheduled until its
    attempt ended; in backoff it holds none. `placed` names those that do, as (order of the task, item); `behind` is a
    heap of tasks that have a backlog and are not at their own bound. Places are derived: after a restart others of the
    same rank may hold them. `tenant`: whom its project's path names, and who is charged. `series`: `project/name`: they
    are numbered together, and learnt from together."""

    __slots__ = (
        "behind",
        "dag",
        "deeds",
        "finally_left",
        "handle",
        "hopeless",
        "lanes",
        "main_left",
        "news_count",
        "placed",
        "row",
        "series",
        "tails",
        "tasks",
        "tenant",
    )

    def __init__(self, row: Workflow, dag: Dag, tenant: Tenant, tasks: dict[str, LiveTask] | None = None) -> None:
        self.row = row
        self.handle = row.handle
        self.series = f"{row.project}/{row.name}"
        self.tenant = tenant
        self.dag = dag
        self.tasks = new_tasks(dag) if tasks is None else tasks
        self.main_left = len(dag.main_names)
        self.finally_left = len(dag.finally_names)
        self.placed: set[tuple[int, int]] = set()  # only asked, never walked
        self.behind: list[int] = []
        self.hopeless: set[int] = set()  # orders of tasks that can never run here: they wait beside `max_parallel`
        self.lanes: dict[Lane, None] = {}  # where its items were queued; those learn durations and change, items do not
        self.tails: list[int] = []  # longest paths from its tasks, ms, by their order; filled when first asked
        self.news_count = 0  # how often more was learnt of a task since then
        self.deeds: dict[str, Any] | None = None  # of tasks with `cache` and many items: what these share (`deed`)

    def summary(self) -> Summary:
        """As it is now."""
        counts: dict[str, int] = {}
        for task in self.tasks.values():
            if len(task.items) > 1:
                for state, count in task.counts().items():
                    counts[state] = counts.get(state, 0) + count
            else:
                one: str = task.row.state
                if task.items and not task.lacks_approval:
                    one = "ready" if task.row.again_round and task.is_due(task.items[0]) else task.items[0].state
                counts[one] = counts.get(one, 0) + 1
        return Summary(self.dag.spec.description, len(self.tasks), dict(sorted(counts.items())))

    def is_finally(self, task: str) -> bool:
        return bool(self.dag.finally_names) and self.dag.vertices[task].is_final

    def is_doomed(self, task: str) -> bool:
        """Will nothing of this task start any more? After a verdict finally tasks still do, unless `skip_finally`, and
        what runs because of the failure that led to it."""
        if not self.row.verdict or task in self.spared:
            return False
        return self.row.skip_finally or not self.is_finally(task)

    @property
    def spared(self) -> frozenset[str]:
        """What goes on although a failure stopped the workflow, because it runs after that failure."""
        row = self.row
        if row.verdict != "failed" or self.dag.spec.rules == 1 or row.cause is None or not row.cause.task:
            return NOBODY
        return self.dag.after_failure(row.cause.task)

    def runs_from(self) -> int:
        """After a verdict: the place of the first task of which anything may still start. NOWHERE: of none."""
        dag, row = self.dag, self.row
        first = len(dag.main_names) if dag.finally_names and not row.skip_finally else NOWHERE
        return min(first, dag.first_after_failure(row.cause.task)) if row.cause and self.spared else first

    def is_waiting(self) -> bool:
        """Is anything of it ready?"""
        opened = (task for task in self.tasks.values() if task.row.state == "open")
        return any(item.state == "ready" for task in opened for item in task.items)

    def are_tails_old(self) -> bool:
        """More was learnt of one of its tasks. Its paths are worked out anew when that happened for a part of them: to
        walk a large graph after each of its tasks would cost the square of it."""
        self.news_count += 1
        if self.news_count * NEWS_PART < len(self.dag.names) or len(self.dag.names) == 1:
            return False
        self.news_count = 0
        return True

    def waits_since_ms(self, name: str, number: int) -> int | None:
        """From when a `timeout.queue` or `gang.wait` of this ready item counts: since then it has waited for room, but
        for the time in which the workflow was suspended. None: it waits for its user now, by a suspension or because
        its turn under `max_parallel` did not come."""
        task = self.tasks[name]
        item = task.items[number]
        if self.row.state == "suspended" or not self.holds_place(name, number):
            return None
        since_ms = item.queued_at_ms if item.queued_at_ms >= 0 else item.since_at_ms or task.row.opened_at_ms
        stops = self.row.suspensions
        return since_ms + sum(
            resumed_ms - max(stopped_ms, since_ms)
            for stopped_ms, resumed_ms in zip(stops[::2], stops[1::2], strict=False)
            if resumed_ms > since_ms
        )

    # ---------------------------------------------------------------------------------------------- max_parallel

    def is_bounded(self, name: str) -> bool:
        dag = self.dag
        if not dag.has_bounds or not (dag.spec.max_parallel or dag.tasks[name].max_parallel):
            return False
        return not self.hopeless or dag.vertices[name].order not in self.hopeless

    def holds_place(self, name: str, number: int) -> bool:
        """May this item be scheduled, as far as `max_parallel` is concerned?"""
        return not self.is_bounded(name) or (self.dag.vertices[name].order, number) in self.placed

    def is_full(self, name: str) -> bool:
        """Is the task at its own bound?"""
        own = self.dag.tasks[name].max_parallel
        return bool(own) and self.tasks[name].active >= own

    def ask_places(self, name: str, numbers: Sequence[int]) -> Placed:
        """These items became ready. Returns what may be scheduled now."""
        if not self.is_bounded(name):
            return [(name, numbers)]
        task = self.tasks[name]
        if not task.backlog:
            task.backlog = deque()
            heappush(self.behind, self.dag.vertices[name].order)
        task.backlog.extend(numbers)
        return self._move_up()

    def take_place(self, name: str, number: int) -> None:
        """This item has a reservation: it holds a place, whatever the bound is now."""
        if self.is_bounded(name):
            self.placed.add((self.dag.vertices[name].order, number))
            self.tasks[name].active += 1

    def give_place(self, name: str, number: int) -> Placed:
        """This item needs its place no more, if it held one. Returns who moves up and may be scheduled now."""
        place = (self.dag.vertices[name].order, number)
        if place not in self.placed:
            return []
        self.placed.remove(place)
        task = self.tasks[name]
        task.active -= 1
        if task.backlog:
            heappush(self.behind, place[0])
        return self._move_up()

    def despair(self, name: str) -> Placed:
        """Nothing of this task can run here: what is ready of it gives its places to others. Returns who may be
        scheduled now; those of the task may as well, so that it is seen why they wait."""
        task, order = self.tasks[name], self.dag.vertices[name].order
        held = {(order, number) for number, item in enumerate(task.items) if item.state == "ready"} & self.placed
        self.placed -= held
        task.active -= len(held)
        waiting = sorted(number for number in task.backlog or () if task.items[number].state == "ready")
        task.backlog = None
        self.hopeless.add(order)
        return [(name, waiting), *self._move_up()]

    def hope(self, name: str, ready: Sequence[int]) -> Placed:
        """The task can run here after all: what is ready of it asks for places."""
        self.hopeless.remove(self.dag.vertices[name].order)
        return self.ask_places(name, ready)

    def drop_backlogs(self, names: Iterable[str]) -> None:
        """Nothing of these tasks starts any more: a place that becomes free is for others."""
        for name in names:
            self.tasks[name].backlog = None

    def forget_places(self) -> None:
        self.placed, self.behind, self.hopeless = set(), [], set()
        for task in self.tasks.values():
            task.active, task.backlog = 0, None

    def _move_up(self) -> Placed:
        """Free places go to tasks in document order; within a task to who became ready first."""
        moved: Placed = []
        while self.behind and not self._is_at_bound():
            order = heappop(self.behind)
            name = self.dag.names[order]
            task = self.tasks[name]
            numbers = []
            while task.backlog and not self.is_full(name) and not self._is_at_bound():
                number = task.backlog.popleft()
                if task.items[number].state == "ready":  # else it ended in the backlog
                    self.placed.add((order, number))
                    task.active += 1
                    numbers.append(number)
            if task.backlog and not self.is_full(name):
                heappush(self.behind, order)
            if numbers:
                moved.append((name, sorted(numbers)))
        return moved

    def _is_at_bound(self) -> bool:
        bound = self.dag.spec.max_parallel
        return bool(bound) and len(self.placed) >= bound

    def has_room_for(self, name: str) -> bool:
        """Is there a place left for one more item of this task?"""
        return not self.is_full(name) and not self._is_at_bound()


def end_suspension(row: Workflow, at_ms: int) -> None:
    """Clocks that stood still go on. Of many suspensions the first two become one as long as both."""
    stops = row.suspensions
    if len(stops) % 2 == 0:
        return  # it was suspended by a release that let clocks run on
    stops = (*stops, at_ms)
    if len(stops) > 2 * SUSPENSIONS_COUNT:
        stops = (stops[0] + stops[2] - stops[1], *stops[3:])
    row.suspensions = stops
