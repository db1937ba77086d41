"""Detect that a task's `cache.files` were edited after submission, so that its result is not cached under a wrong key.

One check at the end of an attempt is enough. If the files have their submitted digests, and none has changed since the
attempt was admitted, then the attempt read the submitted content. An edit that was undone before the attempt started
does no harm. An edit that was undone later still shows in the file's change time (ctime).
"""

from __future__ import annotations

from typing import NamedTuple

import anyio
import anyio.to_thread
from msgspec.structs import replace

from ffd.core.reports import AnyReport, ReplicaExited
from ffd.core.state.apply import State
from ffd.core.workflow.same_work import declared_files
from ffd.daemon.file_digests import current_digest
from ffd.settings import Limits

CHECK_TIMEOUT_S = 10  # other reports wait for the check, so files on a hung file system count as edited after this time


class _Submitted(NamedTuple):
    """The files that an attempt should have read."""

    directory: str
    files: list[tuple[str, str]]  # (path, digest)
    admitted_at_ms: int


async def with_edited_files(reports: list[AnyReport], state: State, limits: Limits) -> list[AnyReport]:
    """Return the reports with `edited_files` set in each successful exit of a task that has `cache.files`."""
    submitted = {index: found for index, report in enumerate(reports) if (found := _submitted_files(report, state))}
    if not submitted:
        return reports
    paths = dict.fromkeys((each.directory, path) for each in submitted.values() for path, _ in each.files)
    current = dict.fromkeys(paths, ("", 0))
    with anyio.move_on_after(CHECK_TIMEOUT_S):
        current = await anyio.to_thread.run_sync(
            lambda: {place: current_digest(*place, limits) for place in paths}, abandon_on_cancel=True
        )
    checked = list(reports)
    for index, (directory, files, admitted_at_ms) in submitted.items():
        edited = tuple(
            path
            for path, digest in files
            if current[directory, path][0] != digest or current[directory, path][1] > admitted_at_ms
        )
        checked[index] = replace(reports[index], edited_files=edited)
    return checked


def _submitted_files(report: AnyReport, state: State) -> _Submitted | None:
    if not isinstance(report, ReplicaExited) or report.exit_code != 0:
        return None
    current = state.current(report.attempt)
    if current is None:
        return None
    live, task, _, attempt = current
    files = [(path, digest) for path, digest in declared_files(task.vertex.spec, live.row.file_digests) if digest]
    return _Submitted(live.row.base_dir, files, attempt.admitted_at_ms) if files and live.row.base_dir else None
