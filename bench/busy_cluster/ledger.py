"""Account for every GPU-hour and every wait of a busy cluster, from the core's events.

An attempt's hours are kept up to its last save, and the rest goes to the class of the cause that ended it. An attempt
that succeeds, that its user cancels or that still runs at the end is kept whole. The unallocated GPUs are sampled: the
waiting gangs are packed into them, largest first, and the GPUs that this fills are "idle while a waiting gang fits".
"""

from collections import Counter
from dataclasses import dataclass, field

from bench.busy_cluster.workload import HOUR_MS, NODE_GPUS, SAVE_MS, Run, Scenario, nominal_gpus
from ffd.core import events as ev
from ffd.core.model import Cause, Place
from ffd.simulate.engine import World

KEPT = "kept work"
IDLE = "idle while a waiting gang fits"
PREEMPTED = "lost to preemption"
FAULTS = "lost to node faults and drains"
BUGS = "runs that fail"
FRAGMENTS = "free, but too little for a waiting gang"
UNWANTED = "free while nothing waits"
DOWN = "nodes that are down or drained"
CLASSES = (KEPT, IDLE, PREEMPTED, FAULTS, BUGS, FRAGMENTS, UNWANTED, DOWN)
SIZES = {"1-4": 4, "8": 8, "16-32": 32, "64": 64}  # the label and the most GPUs of each class of gangs

ItemKey = tuple[int, str, int]  # workflow, task and item


@dataclass(slots=True)
class Wait:
    """The waits of one item. It borrows if, when it became ready, its team's nominal quota had no room for it."""

    run: Run
    ready_at_ms: int
    borrows: bool
    since_at_ms: int
    first_ms: int = 0  # until its first start, or until it was cancelled or the simulation ended
    total_ms: int = 0  # also after preemptions and failures
    has_started: bool = False


@dataclass(slots=True)
class Result:
    """The figures of one seed. Each value of `waits` has the sums of `Ledger.wait_sums`."""

    seed: int
    percent: dict[str, float]  # of all GPU-hours, by class
    preempted_percent: dict[str, float]  # by the reason of the cause
    preemptions: dict[str, int]
    waits: dict[str, dict[str, float]] = field(default_factory=dict)  # by size and quota, such as "64 borrowing"
    cpu_s: float = 0


class Ledger:
    """Follows a world's events, and counts what happens from `begin_ms` on."""

    def __init__(self, world: World, scenario: Scenario, begin_ms: int) -> None:
        self._world = world
        self._scenario = scenario
        self._begin_ms = begin_ms
        self._nominal = nominal_gpus(scenario)
        self._runs: dict[int, Run] = {}
        self._waits: dict[ItemKey, Wait] = {}
        self._waiting: dict[int, dict[ItemKey, Wait]] = {}  # by workflow
        self._running: dict[ItemKey, tuple[int, tuple[Place, ...]]] = {}  # with the time of the start
        self._used_by_node: Counter[str] = Counter()
        self._used_by_team: Counter[str] = Counter()
        self._drained: set[str] = set()
        self._gpu_ms: Counter[str] = Counter()
        self._preempted_gpu_ms: Counter[str] = Counter()
        self._preemptions: Counter[str] = Counter()
        world.on(ev.TaskOpened, self._open)
        world.on(ev.ItemReady, self._requeue)
        world.on(ev.ItemAdmitted, self._admit)
        world.on(ev.AttemptEnded, self._end)
        world.on(ev.WorkflowDoomed, lambda at_ms, event: self._end_waits(at_ms, event.workflow))
        world.on(ev.NodeCordoned, lambda at_ms, event: self._drained.add(event.node))
        world.on(ev.NodeUncordoned, lambda at_ms, event: self._drained.discard(event.node))

    def _open(self, at_ms: int, event: ev.TaskOpened) -> None:
        run = self._runs[event.workflow] = self._world.tags[event.workflow]
        team = run.command.project
        for item in range(event.item_count):
            borrows = self._used_by_team[team] + (item + 1) * run.gpus_count > self._nominal[team]
            key = (event.workflow, event.task, item)
            self._waits[key] = self._waiting.setdefault(event.workflow, {})[key] = Wait(run, at_ms, borrows, at_ms)

    def _requeue(self, at_ms: int, event: ev.ItemReady) -> None:
        key = (event.attempt.workflow, event.attempt.task, event.attempt.item)
        self._waits[key].since_at_ms = at_ms
        self._waiting.setdefault(key[0], {})[key] = self._waits[key]

    def _admit(self, at_ms: int, event: ev.ItemAdmitted) -> None:
        key = (event.attempt.workflow, event.attempt.task, event.attempt.item)
        wait = self._waiting[key[0]].pop(key)
        if not self._waiting[key[0]]:
            del self._waiting[key[0]]
        _add_wait(wait, at_ms)
        wait.has_started = True
        self._running[key] = (at_ms, event.places)
        self._allocate(wait.run, event.places, 1)

    def _end_waits(self, at_ms: int, workflow: int) -> None:
        for wait in self._waiting.pop(workflow, {}).values():
            _add_wait(wait, at_ms)

    def _allocate(self, run: Run, places: tuple[Place, ...], sign: int) -> None:
        self._used_by_team[run.command.project] += sign * run.gpus_count
        for place in places:
            self._used_by_node[place.node] += sign * len(place.gpus)

    def _end(self, at_ms: int, event: ev.AttemptEnded) -> None:
        self._charge(at_ms, (event.attempt.workflow, event.attempt.task, event.attempt.item), event.cause)

    def _charge(self, at_ms: int, key: ItemKey, cause: Cause | None) -> None:
        """End an attempt, and divide its hours between the kept work and the class of its cause."""
        run = self._runs[key[0]]
        began_at_ms, places = self._running.pop(key)
        self._allocate(run, places, -1)
        saved_at_ms = at_ms - (at_ms - began_at_ms) % SAVE_MS if key[1] in run.saving_tasks else began_at_ms
        saved_gpu_ms = run.gpus_count * max(0, saved_at_ms - max(began_at_ms, self._begin_ms))
        unsaved_gpu_ms = run.gpus_count * max(0, at_ms - max(saved_at_ms, self._begin_ms))
        ending = _class_of(run, cause)
        self._gpu_ms[KEPT] += saved_gpu_ms
        self._gpu_ms[ending] += unsaved_gpu_ms
        if cause is not None and ending == PREEMPTED and at_ms > self._begin_ms:
            self._preempted_gpu_ms[cause.reason] += unsaved_gpu_ms
            self._preemptions[cause.reason] += 1

    def sample(self, period_ms: int) -> None:
        """Classify the GPUs that are not allocated now, and count them for the period."""
        state = self._world.state
        open_nodes = [node.name for node in state.nodes if node.name not in self._drained]
        free = [NODE_GPUS - self._used_by_node[name] for name in open_nodes]
        free_count = sum(free)
        sizes = [wait.run.gpus_count for waits in self._waiting.values() for wait in waits.values()]
        filled_count, is_any_left = pack(sizes, free)
        self._gpu_ms[IDLE] += period_ms * filled_count
        self._gpu_ms[FRAGMENTS if is_any_left else UNWANTED] += period_ms * (free_count - filled_count)
        self._gpu_ms[DOWN] += period_ms * (self._scenario.nodes * NODE_GPUS - free_count - self._used_by_node.total())

    def overdue_workflows(self) -> list[int]:
        """Return the workflows in which a task has waited for longer than its user accepts."""
        longest = ((workflow, next(iter(waits.values()))) for workflow, waits in self._waiting.items())
        return [workflow for workflow, wait in longest if self._world.now_ms - wait.since_at_ms > wait.run.max_wait_ms]

    def close(self, seed: int) -> Result:
        """End the running attempts and the waits, and return the totals."""
        end_ms = self._world.now_ms
        for key in list(self._running):
            self._charge(end_ms, key, None)
        for workflow in list(self._waiting):
            self._end_waits(end_ms, workflow)
        one_percent = self._scenario.nodes * NODE_GPUS * (end_ms - self._begin_ms) / 100
        return Result(
            seed,
            percent={name: self._gpu_ms[name] / one_percent for name in CLASSES},
            preempted_percent={reason: gpu_ms / one_percent for reason, gpu_ms in self._preempted_gpu_ms.items()},
            preemptions=dict(self._preemptions),
            waits=self.wait_sums(),
        )

    def wait_sums(self) -> dict[str, dict[str, float]]:
        """Add up the waits of the items that became ready after the warm-up, whether or not they started."""
        sums: dict[str, dict[str, float]] = {}
        for wait in self._waits.values():
            if wait.ready_at_ms >= self._begin_ms:
                size = next(label for label, most in SIZES.items() if wait.run.gpus_count <= most)
                group = f"{size} {'borrowing' if wait.borrows else 'within quota'}"
                row = sums.setdefault(group, dict.fromkeys(("count", "unstarted", "first_hours", "total_hours"), 0))
                row["count"] += 1
                row["unstarted"] += not wait.has_started
                row["first_hours"] += wait.first_ms / HOUR_MS
                row["total_hours"] += wait.total_ms / HOUR_MS
        return sums


def _add_wait(wait: Wait, at_ms: int) -> None:
    wait.total_ms += at_ms - wait.since_at_ms
    if not wait.has_started:
        wait.first_ms = wait.total_ms


def _class_of(run: Run, cause: Cause | None) -> str:
    if run.fails_after_ms:
        return BUGS
    if cause is None or cause.kind == "cancelled":
        return KEPT
    return PREEMPTED if cause.kind == "preempted" and cause.reason != "drain" else FAULTS


def pack(sizes: list[int], free: list[int]) -> tuple[int, bool]:
    """Pack gangs into the nodes' free GPUs, largest first. Return the GPUs filled, and whether a gang is left over."""
    free = sorted(each for each in free if each)
    filled_count = 0
    is_any_left = False
    for size in sorted(sizes, reverse=True):
        replica_gpus = min(size, NODE_GPUS)
        replicas_count = size // replica_gpus
        if len(free) < replicas_count or free[-replicas_count] < replica_gpus:
            is_any_left = True
            continue
        for index in [index for index, each in enumerate(free) if each >= replica_gpus][:replicas_count]:
            free[index] -= replica_gpus
        free.sort()
        filled_count += size
    return filled_count, is_any_left
