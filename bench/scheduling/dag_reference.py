"""List scheduling of a task graph on identical slots, which is the reference for scheduler benchmark 6.

Whenever a slot is free, it takes the first ready task in the policy's order. For example, on two slots, `a`, `b` and
`c` take 1 s each, and `d` takes 3 s after `c`:

    policy   order                                      starts first   makespan
    fifo     by the time at which a task became ready   a, b           5 s
    hlf      by the longest path from it to the end     c, a           4 s

Ties go to the task that is listed first. To stay independent, this module must not use any ffd code.
"""

from collections.abc import Callable
from graphlib import CycleError, TopologicalSorter
from heapq import heappop, heappush
from typing import NamedTuple

MS = 1_000


class DagTask(NamedTuple):
    duration_ms: int
    parents: tuple[int, ...]  # indexes into the list of tasks


def makespans(tasks: list[DagTask], slot_count: int) -> dict[str, float]:
    """Return the makespans of `hlf` and `fifo`, and a lower bound `lb` for any policy, in seconds."""
    paths_ms = _longest_paths_ms(tasks)
    work_ms = sum(task.duration_ms for task in tasks)
    bound_ms = max(*paths_ms, work_ms / slot_count)
    return {
        "lb": round(bound_ms / MS, 3),
        "hlf": _simulate(tasks, slot_count, lambda k, ready_ms: -paths_ms[k]) / MS,
        "fifo": _simulate(tasks, slot_count, lambda k, ready_ms: ready_ms) / MS,
    }


def _sorter(tasks: list[DagTask]) -> TopologicalSorter[int]:
    return TopologicalSorter({k: task.parents for k, task in enumerate(tasks)})


def _longest_paths_ms(tasks: list[DagTask]) -> list[int]:
    """Return the length of the longest path that starts with each task."""
    try:
        order = list(_sorter(tasks).static_order())
    except CycleError:
        raise ValueError("the tasks' dependencies form a cycle") from None
    paths_ms = [task.duration_ms for task in tasks]
    for k in reversed(order):
        for parent in tasks[k].parents:
            paths_ms[parent] = max(paths_ms[parent], tasks[parent].duration_ms + paths_ms[k])
    return paths_ms


def _simulate(tasks: list[DagTask], slot_count: int, rank: Callable[[int, int], int]) -> int:
    """Return the makespan in milliseconds if the ready task with the lowest `rank(index, ready_ms)` starts first."""
    sorter = _sorter(tasks)
    sorter.prepare()
    ready: list[tuple[int, int]] = []
    ends: list[tuple[int, int]] = []
    now_ms = 0
    while sorter.is_active():
        for k in sorter.get_ready():
            heappush(ready, (rank(k, now_ms), k))
        while ready and len(ends) < slot_count:
            _, k = heappop(ready)
            heappush(ends, (now_ms + tasks[k].duration_ms, k))
        now_ms = ends[0][0]
        while ends and ends[0][0] == now_ms:
            sorter.done(heappop(ends)[1])
    return now_ms
