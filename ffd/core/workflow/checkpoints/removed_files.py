"""Decide whether the files of some items may be deleted (`ffd rm --files`), and whether a later retry may run.

An item loses its private working directories and its checkpoints, and keeps its outputs, logs and curves. The
workflow's row records the attempt whose files are gone, so an item that runs again has files again.
"""

from collections.abc import Container, Iterable, Sequence

from ffd.core.model import Workflow
from ffd.core.text import did_you_mean, some
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveWorkflow
from ffd.errors import Refusal


def refuse_removal(live: LiveWorkflow, name: str, items: Sequence[int]) -> Refusal | None:
    """Return an error unless the finished workflow has these items, and none of its tasks still needs their files."""
    handle = live.handle
    task = live.tasks.get(name)
    if task is None:
        hint = did_you_mean(name, live.dag.names) or f"run `ffd get {handle}` to list its tasks"
        return Refusal(f"{handle} has no task {name[:80]!r}", code="not_found", field="task", hint=hint)
    for index in items:
        if not 0 <= index < len(task.items):
            return Refusal(f"{handle}/{name} has no item {index}", code="not_found", field="items")

    downstream = _downstream(live.dag, name)
    if any(live.tasks[other].vertex.producer == name for other in downstream):
        message = f"other tasks read each checkpoint of {handle}/{name}, so its files go only with the run"
        return Refusal(message, code="conflict", field="task")
    unfinished = [other for other in downstream if live.tasks[other].outcome not in ("succeeded", "skipped")]
    if unfinished and any(task.items[index].state == "succeeded" for index in items):
        message = f"a retry of {some(unfinished)} would need the files of {handle}/{name}"
        hint = f"finish the run with `ffd retry {handle}`, or delete all of it"
        return Refusal(message, code="conflict", field="task", hint=hint)
    return None


def refuse_if_awaited(row: Workflow, unfinished: Iterable[LiveWorkflow]) -> Refusal | None:
    """Return an error if one of the `unfinished` workflows was submitted to run after this one."""
    names = [
        live.handle
        for live in unfinished
        if any(row.id in (run.workflow, run.directory_owner) for run in live.row.after_runs)
    ]
    if not names:
        return None
    message = f"the files of {row.handle} may be needed by {some(names)}, submitted with --after"
    return Refusal(message, code="conflict", field="ref", hint=f"wait for {names[0]} to end, or cancel it")


def has_lost_files(live: LiveWorkflow, name: str, index: int, attempt: int) -> bool:
    return 0 < attempt <= live.row.removed_files.get(name, {}).get(index, 0)


def items_without_files(live: LiveWorkflow, name: str) -> list[int]:
    """Return the successful items of a task whose files were deleted."""
    items = live.tasks[name].items
    return [
        index
        for index, attempt in live.row.removed_files.get(name, {}).items()
        if index < len(items)
        and items[index].state == "succeeded"
        and items[index].origin is None
        and items[index].number == attempt
    ]


def check_files_remain(live: LiveWorkflow, dag: Dag, again: Container[str], reset: Container[str]) -> None:
    """Raise `Refusal` if a retry would run a task although an upstream task's files are deleted and not made again.

    `dag` is the retry's graph, `again` has the tasks that it runs, and `reset` those that it runs in full. A task that
    accepts the doubt `removed_files` may run.
    """
    for name in live.row.removed_files:
        if name not in live.tasks or name not in dag.tasks or name in reset:
            continue
        if not items_without_files(live, name):
            continue
        readers = [other for other in _downstream(dag, name) if other in again and not dag.tasks[other].is_workflow]
        if readers := [other for other in readers if "removed_files" not in dag.tasks[other].accept_doubts]:
            raise Refusal(
                f"{some(readers)} would run without the files of {live.handle}/{name} that `ffd rm --files` deleted",
                code="conflict",
                field="task",
                hint=f"make them again with `ffd retry {live.handle}/{name}`; a task that does not need them can have "
                "`accept_doubts: [removed_files]` in a file that you pass with --with",
            )


def _downstream(dag: Dag, name: str) -> list[str]:
    reached = dict.fromkeys([name])
    dag.add_downstream(reached)
    return [other for other in reached if other != name]
