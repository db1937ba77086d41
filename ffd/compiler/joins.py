"""Warn about a task that depends on both the success and the failure of the same upstream task.

    repair: {needs: {train: failed}}
    deploy: {needs: [train, repair]}

Here `deploy` is always skipped. The author probably meant `needs: {train: success, repair: not-failed}`. Dependency
conditions are defined in `ffd.core.workflow.outcomes`.
"""

from collections.abc import Iterator, Mapping, Sequence

from ffd.compiler.diagnostics import Diagnostics, Path
from ffd.core.spec import Task

_MAX_VISITED_EDGES = 200_000  # Maximum edges to visit per workflow. The warning is best-effort.


def check_joins(tasks: Sequence[Task], path: Path, faults: Diagnostics) -> None:
    if not any(need.outcome == "failed" for task in tasks for need in task.needs):
        return
    graph = {task.name: task for task in tasks}
    budget = iter(range(_MAX_VISITED_EDGES))
    for task in tasks:
        outcomes = {need.task: need.outcome for need in task.needs if need.outcome in ("success", "not-failed")}
        if len(outcomes) < 2:
            continue
        if next(budget, None) is None:
            return
        upstream = {name: _required_successes(name, graph, budget) for name in outcomes}
        must_succeed = {name for names in upstream.values() for name in names}  # Used only for membership tests.
        for repair in (name for name, outcome in outcomes.items() if outcome == "success"):
            conflict = next((name for name in _required_failures(upstream[repair], graph) if name in must_succeed), "")
            if conflict:
                message = (
                    f"`{task.name}` is skipped when `{conflict}` succeeds, "
                    f"because its dependency `{repair}` runs only if `{conflict}` fails"
                )
                hint = f"write `{repair}: not-failed` in this task's `needs`"
                faults.add((*path, task.name), message, hint=hint, code="failure", key=True, warning=True)
                break


def _required_successes(name: str, graph: Mapping[str, Task], budget: Iterator[int]) -> dict[str, None]:
    """Return the named task and all upstream tasks that must succeed before it can run.

    The result is a dict that serves as an ordered set. Each dependency that is visited consumes one element of
    `budget`. The result is incomplete if the budget runs out.
    """
    required: dict[str, None] = {name: None}
    stack = [name]
    while stack:
        task = graph.get(stack.pop())
        for need, _ in zip(task.needs if task else (), budget, strict=False):
            if need.outcome == "success" and need.task not in required:
                required[need.task] = None
                stack.append(need.task)
    return required


def _required_failures(names: Mapping[str, None], graph: Mapping[str, Task]) -> Iterator[str]:
    """Yield the tasks whose failure is a precondition for a task in `names`, as in `needs: {train: failed}`."""
    return (need.task for name in names if name in graph for need in graph[name].needs if need.outcome == "failed")
