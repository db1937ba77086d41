"""Warns of a task that waits both for a success and for what repairs its failure: of these only one ever happens.

    repair: {needs: {train: failed}}
    deploy: {needs: [train, repair]}      # always skipped; meant is {train: success, repair: not-failed}

Called by `compile.py` once all tasks are read. Never here: what a need means (`ffd.core.workflow.outcomes`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from ffd.core.document.diagnostics import Faults, Path
from ffd.core.spec import Task

_EDGES_COUNT = 200_000  # looked at in one document: a warning need not be complete


def check_joins(tasks: Sequence[Task], path: Path, faults: Faults) -> None:
    if not any(need.outcome == "failed" for task in tasks for need in task.needs):
        return
    graph = {task.name: task for task in tasks}
    budget = iter(range(_EDGES_COUNT))
    for task in tasks:
        wanted = {need.task: need.outcome for need in task.needs if need.outcome in ("success", "not-failed")}
        if len(wanted) < 2:
            continue
        if next(budget, None) is None:
            return
        above = {name: _above(name, graph, budget) for name in wanted}
        fine = {name for found in above.values() for name in found}  # only asked
        for repair in (name for name, outcome in wanted.items() if outcome == "success"):
            broken = next((name for name in _broken(above[repair], graph) if name in fine), "")
            if broken:
                message = f"`{task.name}` is skipped when `{broken}` succeeds: `{repair}` runs only if that failed"
                hint = f"write `{repair}: not-failed` in its needs"
                faults.add((*path, task.name), message, hint=hint, code="failure", key=True, warning=True)
                break


def _above(name: str, graph: Mapping[str, Task], budget: Iterator[int]) -> dict[str, None]:
    """It, and all that must have succeeded before it runs."""
    found: dict[str, None] = {name: None}
    walk = [name]
    while walk:
        task = graph.get(walk.pop())
        for need, _ in zip(task.needs if task else (), budget, strict=False):
            if need.outcome == "success" and need.task not in found:
                found[need.task] = None
                walk.append(need.task)
    return found


def _broken(names: Mapping[str, None], graph: Mapping[str, Task]) -> Iterator[str]:
    """Whose failures these tasks wait for."""
    return (need.task for name in names if name in graph for need in graph[name].needs if need.outcome == "failed")
