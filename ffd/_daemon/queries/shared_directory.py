"""Warn at launch if another run has worked in the awaited run's directory (`run.after_dir`) since that run ended.

    ffd run --name a -- python train.py                                     writes model.pt in place
    ffd run --name b -- python train.py                                     overwrites it
    ffd run --after a -- sh -c 'python eval.py "$FFD_AFTER_DIR/model.pt"'   gets the warning

ffd does not track writes, so every run counts, except the other readers of the same awaited run.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import anyio

from ffd._daemon.queries.reads import Reads, row_of
from ffd.core._cache.after_variables import uses_directory
from ffd.core._row_parts.awaited_run import AwaitedRun
from ffd.core._state.apply import State
from ffd.core.model import AttemptId, Rows, Workflow
from ffd.core.reports import _WarningFound
from ffd.errors import FfdError
from ffd.plugins.ports import ListQuery, Store

MAX_RUNS = 200  # Only the project's newest runs are examined.
TIMEOUT_S = 5.0  # A slow store must not block a launch.


class SharedDirectoryCheck:
    def __init__(self, state: State, reads: Reads, store: Store) -> None:
        self._state = state
        self._reads = reads
        self._store = store

    async def find_warning(self, attempt: AttemptId) -> _WarningFound | None:
        """Return the warning for an attempt that is about to start. Only a fan-out's first item gets one."""
        live = self._state.workflows.get(attempt.workflow)
        if live is None or attempt.item > 0 or (run := live.row.after) is None:
            return None
        task = live.dag.tasks.get(attempt.task)
        is_in_place = bool(run.directory) and not run.directory_owner
        if task is None or not is_in_place or not uses_directory(task):
            return None
        with anyio.move_on_after(TIMEOUT_S), suppress(FfdError):
            if other := await self._find_later_run(live.row, run):
                text = (
                    f"{other} has worked in the directory of {run.handle} since that ended, and may have replaced its "
                    "files; `--code .` gives a run its own directory"
                )
                return _WarningFound(attempt, "shared directory", text)
        return None

    async def _find_later_run(self, reader: Workflow, run: AwaitedRun) -> str:
        """Return the handle of a run that has worked in the directory of `run` after its end, or ""."""
        awaited = await self._reads.listing(run.workflow)
        if awaited is None or awaited.live:
            return ""
        query = ListQuery(project=reader.project, since_at_ms=awaited.ended_at_ms, limit=MAX_RUNS)
        listings = await self._store.list_workflows(query)
        later = {each.workflow for each in listings if each.live or each.ended_at_ms > awaited.ended_at_ms}
        others = sorted(later - {reader.id, *(each.workflow for each in reader._after_runs)})
        rows = Rows(workflows=dict(await self._store.read_heads(others)))
        for workflow in others:
            row = row_of(workflow, rows)
            if row is None or row.base_dir != run.directory or not row.first_attempt_at_ms:
                continue
            has_same_wait = row.after is not None and row.after.workflow == run.workflow
            if not has_same_wait or not await self._reads.read(workflow, partial(_is_reader, workflow)):
                return row.handle
        return ""


def _is_reader(workflow: int, state: State) -> bool:
    return any(map(uses_directory, state.workflows[workflow].dag.tasks.values()))
