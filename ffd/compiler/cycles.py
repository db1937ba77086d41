"""Dependency cycle detection without recursion, in time linear in the number of edges.

A topological sort (Kahn's algorithm) removes every task that could run. Each remaining task depends on another
remaining task, so following those dependencies always leads to a cycle.
"""

from collections.abc import Sequence

from ffd.compiler.diagnostics import Diagnostics, Path
from ffd.compiler.summary import layers
from ffd.core.spec import Task

_CYCLES_SHOWN = 10
_STEPS_SHOWN = 20


def check_cycles(tasks: Sequence[Task], path: Path, faults: Diagnostics) -> None:
    """Report an error for each independent dependency cycle. In the message, `a -> b` means that a depends on b."""
    if _is_sorted(tasks):
        return
    blocked = {task.name for task in tasks} - layers(tasks).keys()  # in a cycle, or downstream of one
    if not blocked:
        return
    parents = {
        task.name: [need.task for need in task.needs if need.task in blocked] for task in tasks if task.name in blocked
    }
    seen: set[str] = set()
    reported_count = 0
    for start in parents:
        cycle = _find_cycle(start, parents, seen)
        if cycle and reported_count < _CYCLES_SHOWN:
            reported_count += 1
            _report(cycle, tasks, path, faults)


def _is_sorted(tasks: Sequence[Task]) -> bool:
    """Return whether every task depends only on earlier tasks. This common case rules out cycles."""
    seen: set[str] = set()
    for task in tasks:
        for need in task.needs:
            if need.task not in seen:
                return False
        seen.add(task.name)
    return True


def _find_cycle(start: str, parents: dict[str, list[str]], seen: set[str]) -> list[str]:
    """Find a dependency cycle by starting at the task `start` and repeatedly following the first dependency.

    `parents` maps each task to its dependencies. `seen` collects the tasks that all searches have visited. If this
    search reaches a task that an earlier one visited, return an empty list, so that no cycle is reported twice.
    """
    trail: dict[str, int] = {}
    name = start
    while name not in seen:
        seen.add(name)
        trail[name] = len(trail)
        name = parents[name][0]
    return list(trail)[trail[name] :] if name in trail else []


def _report(cycle: list[str], tasks: Sequence[Task], path: Path, faults: Diagnostics) -> None:
    """Report a cycle, starting at its earliest task in the file so that the message is deterministic."""
    order = {task.name: index for index, task in enumerate(tasks)}
    lines = {task.name: task.line for task in tasks}
    first = cycle.index(min(cycle, key=order.__getitem__))
    rotated = [*cycle[first:], *cycle[:first]]
    steps = [f"{name} (line {lines[name]})" if lines[name] else name for name in rotated]
    if len(steps) > _STEPS_SHOWN:
        steps = [*steps[: _STEPS_SHOWN - 1], f"... {len(steps) - _STEPS_SHOWN + 1} more ..."]
    message = "dependency cycle: " + " -> ".join([*steps, rotated[0]])
    faults.add((*path, rotated[0]), message, hint="remove one of these dependencies", code="cycle", key=True)
