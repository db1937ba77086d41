"""Record the artifacts with `store_on_failure` of unsuccessful attempts (see `ffd.runner.artifacts.failure_store`).

An upload can take minutes, so the task wrapper reports the program's failure first:

    rank 1's program exits with 3    `program_failed`: the attempt is stopping, with the cause "exit code 3"
    the other ranks are stopped      `timeout.run` and `timeout.idle` no longer apply
    each rank uploads its files      `artifacts_stored`: the item records them, apart from its outputs
    rank 1 exits                     `completed_cause` adds the log's tail, but a kill does not change the cause
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core import reports
from ffd.core.handlers.roles.role_exits import with_role_name
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import Attempt, AttemptId, Cause
from ffd.core.row_parts.failure_artifact import FailureArtifact
from ffd.core.spec import STORED_SCHEME
from ffd.core.state.apply import State
from ffd.core.text import exit_status_text
from ffd.core.workflow.progress import progress_after
from ffd.core.workflow.retries.retry_rules import will_retry, window_left_ms

# The number of ranks whose copies are recorded. `ffd.runner.artifacts.failure_store` has the same limit.
MAX_RANKS_COUNT: Final = 64
_MAX_SIZE_BYTES: Final = (1 << 63) - 1
_DIGEST: Final = re.compile(r"[0-9a-f]{64}")


def program_failed(context: StepContext, report: reports.ProgramFailed) -> None:
    """Stop an attempt because one replica's program has failed, although the replica is still storing artifacts."""
    context.answer(None)  # The sender waits for an acknowledgement, even if the report is out of date.
    current = context.state.current(report.attempt)
    if current is None:
        return
    _, task, item, attempt = current
    is_out_of_date = item.state != "running" or report.rank in attempt.exited
    if is_out_of_date or not task.vertex.spec.stored_on_failure:
        return

    message = exit_status_text(report.exit_code, report.signal)
    node = attempt.places[report.rank].node
    cause = Cause("error", message, report.rank, report.exit_code, report.signal, node=node)
    gang = task.vertex_of(report.attempt.item).spec.gang
    cause = with_role_name(gang, cause)
    context.emit(ev.AttemptStopping(report.attempt, cause, context.stop_grace_ms(task.vertex.spec)))


def would_retry(state: State, attempt: AttemptId) -> bool:
    """Predict whether a stopping attempt would be retried if it ended now.

    If so, the task wrapper does not delay the retry by waiting for space in a full blob store.

    False can be wrong: this ignores free retries, such as after a preemption, and retries that progress earns.
    """
    current = state.current(attempt)
    if current is None:
        return False
    live, _, item, running = current
    cause = running.stop_cause
    if cause is None or live.is_aborted(attempt.task):
        return False

    spec = live.dag.tasks[attempt.task]
    progress = progress_after(spec, item, running, cause, state.policy, state.now_ms)
    retry_window_left_ms = window_left_ms(spec, progress, state.now_ms)
    return will_retry(spec, item, running, cause, state.limits, has_progressed=False, left_ms=retry_window_left_ms)


def completed_cause(attempt: Attempt, cause: Cause | None) -> Cause | None:
    """Combine a program's failure with `cause`, which describes the exit of its replica after the upload.

    For example, the program exits with 3, and the replica is killed while it uploads. The result still says "exit code
    3", but gains the end of the log.

    Return None if the replica succeeded (`cause` is None), or if it was not its program that stopped the attempt.
    """
    program_failure = attempt.stop_cause
    if program_failure is None or program_failure.kind != "error":  # No failed program stopped the attempt.
        return None
    if cause is None or cause.rank != program_failure.rank:
        return None

    if _shell_status(cause) == _shell_status(program_failure):
        return cause  # It is the same failure, and the exit can have more details, such as that memory ran out.
    # The status comes from the upload, which may have been killed. Take only the last lines of the log from it.
    return replace(program_failure, tail=cause.tail)


def _shell_status(cause: Cause) -> int:
    """Return the exit status as a shell reports it: the exit code, or 128 plus the signal number."""
    return 128 + cause.signal if cause.signal else cause.exit_code


def artifacts_stored(context: StepContext, report: reports.FailureArtifactsStored) -> None:
    """Acknowledge a replica's report of its uploads, and record them."""
    context.answer(None)
    record_artifacts(context, report.attempt, report.rank, report.values)


def record_artifacts(context: StepContext, attempt: AttemptId, rank: int, values: Mapping[str, Any]) -> None:
    """Record the artifacts that the replica `rank` of a failing attempt uploaded. Skip duplicates and invalid entries.

    These are the artifacts with `store_on_failure`, or all stored ones if the attempt fails only for another artifact.
    `values` maps artifact names to their URI, size and hash. Each replica has its own copy, so to keep the list short,
    only `MAX_RANKS_COUNT` ranks are recorded, plus any services that precede them.
    """
    current = context.state.current(attempt)
    if current is None:
        return
    live, task, item, _ = current
    first_counted_rank = task.vertex_of(attempt.item).spec.gang.lead_rank  # The ranks before it are services.
    if rank >= first_counted_rank + MAX_RANKS_COUNT:
        return

    recorded = {each.name for each in item.failure_artifacts if (each.attempt, each.rank) == (attempt.attempt, rank)}
    added = []
    spec = task.vertex.spec
    for name in dict.fromkeys((*spec.stored_on_failure, *filter(spec.is_stored_artifact, spec.outputs))):
        if name not in recorded and is_valid_upload(values.get(name), live.row.project):
            upload = values[name]
            uri = str(upload["uri"])
            added.append(FailureArtifact(name, attempt.attempt, rank, uri, upload["size"], str(upload["sha256"])))
    if added:
        context.emit(ev.FailureArtifactsStored(attempt, tuple(added)))


def is_valid_upload(upload: object, project: str) -> bool:
    """Return whether `upload`, which a task sent, has a well-formed URI, hash and size of a blob in `project`."""
    if not isinstance(upload, dict):
        return False
    uri = str(upload.get("uri"))
    project_prefix = f"{STORED_SCHEME}{project}/"
    if not uri.startswith(project_prefix) or not _DIGEST.fullmatch(uri[len(project_prefix) :]):
        return False
    if not _DIGEST.fullmatch(str(upload.get("sha256"))):
        return False
    size = upload.get("size")
    return type(size) is int and 0 <= size <= _MAX_SIZE_BYTES  # `isinstance` would accept a bool.
