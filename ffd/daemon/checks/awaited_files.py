"""Check the directory of the run that a task's run has waited for (`--after`), when the task is launched.

The core chooses this directory (`run.after_dir`) without a look at the disk. If ffd manages it, it has a
`directory_owner`. The task then fails if it is gone: after a cache hit, it may belong to a run that was deleted.
A user's directory gives a warning if another run has worked in it since the awaited run ended:

    ffd run --name a -- python train.py                                     writes model.pt in place
    ffd run --name b -- python train.py                                     overwrites it
    ffd run --after a -- sh -c 'python eval.py "$FFD_AFTER_DIR/model.pt"'   gets the warning

ffd does not track writes, so every run counts, except the other readers of the same awaited run.
"""

import os
from contextlib import suppress
from functools import partial

import anyio

from ffd.core.cache.after_variables import uses_directory
from ffd.core.effects import Launch
from ffd.core.model import Rows, Workflow
from ffd.core.reports import AnyReport, ReplicaExited, WarningFound
from ffd.core.row_parts.awaited_run import AwaitedRun
from ffd.core.state.apply import State
from ffd.daemon.checks.reader import FileReader, unread_text
from ffd.daemon.queries.reads import Reads, row_of
from ffd.errors import FfdError
from ffd.host.file_changes.stalls import visit
from ffd.plugins.ports import ListQuery, Store

MAX_RUNS = 200  # Only the project's newest runs are examined.
TIMEOUT_S = 5.0  # A slow store must not block a launch.


async def check_awaited_files(
    reader: FileReader, state: State, reads: Reads, store: Store, launch: Launch
) -> AnyReport | None:
    """Return the failure of an attempt's rank 0, or a warning. Only a fan-out's first item gets the warning."""
    attempt = launch.attempt
    live = state.workflows.get(attempt.workflow)
    if live is None or (run := live.row.after) is None or (task := live.dag.tasks.get(attempt.task)) is None:
        return None
    if run.directory_owner and uses_directory(task) and not launch.report_only:
        is_present, unread = await reader.read(lambda: os.path.isdir(visit(run.directory)))
        if unread:
            return WarningFound(attempt, "unchecked directory", unread_text(unread, "that it still exists"))
        if not is_present and "removed_files" not in task.accept_doubts:
            return ReplicaExited(attempt, 0, kind="input", message=run.without_files().missing_text, lost_input="")
    if run.directory_owner or not run.directory or attempt.item > 0 or not uses_directory(task):
        return None
    with anyio.move_on_after(TIMEOUT_S), suppress(FfdError):
        if other := await _find_later_run(reads, store, live.row, run):
            text = (
                f"{other} has worked in the directory of {run.handle} since that ended, and may have replaced its "
                "files; `--code .` gives a run its own directory"
            )
            return WarningFound(attempt, "shared directory", text)
    return None


async def _find_later_run(reads: Reads, store: Store, reader: Workflow, run: AwaitedRun) -> str:
    """Return the handle of a run that has worked in the directory of `run` after its end, or ""."""
    awaited = await reads.listing(run.workflow)
    if awaited is None or awaited.live:
        return ""
    query = ListQuery(project=reader.project, since_at_ms=awaited.ended_at_ms, limit=MAX_RUNS)
    listings = await store.list_workflows(query)
    later = {each.workflow for each in listings if each.live or each.ended_at_ms > awaited.ended_at_ms}
    others = sorted(later - {reader.id, *(each.workflow for each in reader.after_runs)})
    rows = Rows(workflows=dict(await store.read_heads(others)))
    for workflow in others:
        row = row_of(workflow, rows)
        if row is None or row.base_dir != run.directory or not row.first_attempt_at_ms:
            continue
        has_same_wait = row.after is not None and row.after.workflow == run.workflow
        if not has_same_wait or not await reads.read(workflow, partial(_is_reader, workflow)):
            return row.handle
    return ""


def _is_reader(workflow: int, state: State) -> bool:
    return any(map(uses_directory, state.workflows[workflow].dag.tasks.values()))
