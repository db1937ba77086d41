"""Record the artifacts with `store_on_failure` of unsuccessful attempts (see `ffd._runner.artifacts.failure_store`).

An upload can take minutes, so the task wrapper reports the program's failure first:

    rank 1's program exits with 3    `program_failed`: the attempt is stopping, with the cause "exit code 3"
    the other ranks are stopped      `timeout.run` and `timeout.idle` no longer apply
    each rank uploads its files      `artifacts_stored`: the item records them, apart from its outputs
    rank 1 exits                     `completed_cause` adds the log's tail, but a kill does not change the cause
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core import reports
from ffd.core._handlers.role_exits import with_role_name
from ffd.core._handlers.step_context import StepContext
from ffd.core._state.apply import State
from ffd.core._text import exit_status_text
from ffd.core._workflow.progress import progress_after
from ffd.core._workflow.retry_rules import will_retry, window_left_ms
from ffd.core.model import Attempt, AttemptId, Cause, _FailureArtifact
from ffd.core.spec import STORED_SCHEME

# The number of ranks whose copies are recorded. `ffd._runner.artifacts.failure_store` has the same limit.
MAX_RANKS_COUNT: Final = 64
_DIGEST: Final = re.compile(r"[0-9a-f]{64}")


def program_failed(work: StepContext, report: reports._ProgramFailed) -> None:
    """Stop an attempt because one replica's program has failed, although the replica is still storing artifacts."""
    work.answer(None)
    current = work.state.current(report.attempt)
    if current is None:
        return
    _, task, item, attempt = current
    if item.state == "running" and task.vertex.spec.stored_on_failure and report.rank not in attempt.exited:
        code = report.exit_code
        signal = report.signal
        node = attempt.places[report.rank].node
        cause = Cause("error", exit_status_text(code, signal), report.rank, code, signal, node=node)
        cause = with_role_name(task.vertex_of(report.attempt.item).spec.gang, cause)
        work.emit(ev.AttemptStopping(report.attempt, cause, work.stop_grace_ms(task.vertex.spec)))


def would_retry(state: State, attempt: AttemptId) -> bool:
    """Return whether a stopping attempt would be retried if it ended now. In doubt, return False."""
    current = state.current(attempt)
    if current is None:
        return False
    live, _, item, running = current
    cause = running.stop_cause
    if cause is None or live.is_aborted(attempt.task):
        return False
    spec = live.dag.tasks[attempt.task]
    progress = progress_after(spec, item, running, cause, state.policy, state.now_ms)
    left_ms = window_left_ms(spec, progress, state.now_ms)
    return will_retry(spec, item, cause, state.limits, has_progressed=False, left_ms=left_ms)


def completed_cause(attempt: Attempt, cause: Cause | None) -> Cause | None:
    """Combine the failure that `program_failed` recorded with `cause`, which describes a replica's later exit.

    If both have the same exit status, return `cause`, because it can add details, such as that memory ran out. A
    different status comes from the artifact upload, so return the recorded failure with the log tail of `cause`. Return
    None unless both are failures of the same replica.
    """
    known = attempt.stop_cause
    if known is None or cause is None or known.kind != "error" or known.rank != cause.rank:
        return None
    if _shell_status(cause) == _shell_status(known):
        return cause
    return replace(known, tail=cause.tail)


def _shell_status(cause: Cause) -> int:
    """Return the exit status as a shell reports it: the exit code, or 128 plus the signal number."""
    return 128 + cause.signal if cause.signal else cause.exit_code


def artifacts_stored(work: StepContext, report: reports._FailureArtifactsStored) -> None:
    work.answer(None)
    record_artifacts(work, report.attempt, report.rank, report.values)


def record_artifacts(work: StepContext, attempt: AttemptId, rank: int, values: Mapping[str, Any]) -> None:
    """Record the `store_on_failure` artifacts that a replica uploaded. Ignore duplicates and other projects' blobs.

    `values` maps artifact names to their URI, size and hash. Only `MAX_RANKS_COUNT` ranks from the gang's lead rank on,
    and any ranks before it, are recorded.
    """
    current = work.state.current(attempt)
    if current is None:
        return
    live, task, item, _ = current
    if rank - task.vertex_of(attempt.item).spec.gang.lead_rank >= MAX_RANKS_COUNT:
        return
    prefix = f"{STORED_SCHEME}{live.row.project}/"
    known = {each.name for each in item.failure_artifacts if (each.attempt, each.rank) == (attempt.attempt, rank)}
    added = []
    for name in task.vertex.spec.stored_on_failure:
        value = values.get(name)
        if name in known or not isinstance(value, dict):
            continue
        uri = str(value.get("uri"))
        size = value.get("size")
        sha256 = str(value.get("sha256"))
        is_blob = uri.startswith(prefix) and _DIGEST.fullmatch(uri[len(prefix) :]) and _DIGEST.fullmatch(sha256)
        if is_blob and type(size) is int and 0 <= size < 1 << 63:
            added.append(_FailureArtifact(name, attempt.attempt, rank, uri, size, sha256))
    if added:
        work.emit(ev.FailureArtifactsStored(attempt, tuple(added)))
