"""Choose the root cause of a failed attempt from its replicas' failures, whatever the order of their reports.

When one rank of a gang disappears, the others fail too, and their reports often arrive first:

    rank 0 exits with code 1, because its peer is gone     the attempt is stopping, with the cause `error`
    rank 2 is killed by that stop                          no change
    rank 1 is reported as lost, a minute later             the cause becomes `node-lost`, and the attempt ends

The kind of failure that comes first in `PRECEDENCE` is the root cause. Of several failures of that kind, it is the one
that happened first, unless its log only says that it has lost a peer, and the other's log has an exception.

If a rank's failure to start is the root cause, ffd cannot tell whether a failed program gave up waiting for that rank,
or would have failed anyway. So it shows both, in fields that affect neither retries nor the health of nodes:

    rank 4 exits with ModuleNotFoundError    the cause is `error` in rank 4
    rank 7's pod is reported as late         the cause is `launch` in rank 7, with the error and log of rank 4

`report_handlers` asks `is_root_cause` for each failure of an attempt that is already stopping. If so, it calls
`keep_program_error`, and otherwise `add_program_error`. A cause's `tail` is the end of a replica's log.
"""

from typing import Final

from msgspec.structs import replace

from ffd.core.causes.program_error import error_line, explains
from ffd.core.model import Attempt, Cause

UNSTARTED: Final = "unstarted"  # stands for an `error` without an exit status, such as a missing image
INTERRUPTIONS: Final = ("node-lost", "preempted", "evicted")
# Each kind can make other replicas fail with a later kind. For example, a lost node causes NVLink errors on its peers.
PRECEDENCE: Final = (*INTERRUPTIONS, "gpu-error", "image-pull", "launch", "input", UNSTARTED, "oom", "timeout", "error")
# ffd's own reasons for a stop that an unnoticed interruption can explain: the other ranks hang, or the leader gives up
# and exits with 0. Its other reasons, such as a cancellation, are final.
SYMPTOMS: Final = ("timeout", "launch", "leader-done")


def is_root_cause(cause: Cause, at_ms: int, attempt: Attempt) -> bool:
    """Return whether a replica's new failure, `cause`, replaces the cause for which its attempt is already stopping.

    `at_ms` is the time of the new failure, or 0 if it is unknown.
    """
    current = attempt.stop_cause
    if current is None:
        return False
    only_adds_log = bool(cause.tail) and cause == replace(current, tail=cause.tail)
    if only_adds_log:
        return True

    was_stopped_by_replica_failure = current.rank >= 0 and current.kind in PRECEDENCE
    if was_stopped_by_replica_failure:
        return _outranks(cause, at_ms, current, attempt.failed_at_ms)

    # ffd stopped the attempt for a reason of its own, which stays unless the new failure explains it.
    is_start_timeout = current.kind == "timeout" and not attempt.running_at_ms
    if is_start_timeout and cause.kind == "launch":
        return True  # The gang was late because this replica could not be launched.
    return current.kind in SYMPTOMS and cause.kind in INTERRUPTIONS  # For example, a lost node made the others hang.


def _outranks(cause: Cause, at_ms: int, known: Cause, known_at_ms: int) -> bool:
    """Return whether the failure `cause` is more likely the root cause than the failure `known`, reported earlier.

    `at_ms` and `known_at_ms` are the times of the two failures, or 0 if unknown. The first comparison that tells the
    failures apart decides: kind (`PRECEDENCE`), reason, end of the log (`tail`), time, and finally rank.
    """
    position = _precedence_index(cause)
    known_position = _precedence_index(known)
    if position != known_position:
        return position < known_position

    # "The task saved no checkpoint" is doubtful if only one replica says so: the other may have saved one afterwards.
    says_nothing_saved = cause.reason == "nothing-saved"
    known_says_nothing_saved = known.reason == "nothing-saved"
    if says_nothing_saved != known_says_nothing_saved:
        return not says_nothing_saved

    # The replica that crashed can exit after its peers, because its launcher (e.g. torchrun) takes time to shut down.
    # If the exit codes do not tell them apart, prefer a log with an error of its own to a log about a lost peer.
    if cause.exit_code > 0 and cause.exit_code == known.exit_code:
        if explains(cause.tail, known.tail):
            return True
        if explains(known.tail, cause.tail):
            return False

    if at_ms and known_at_ms and at_ms != known_at_ms:
        return at_ms < known_at_ms

    # The times are unknown or equal: timestamps can be as coarse as a second.
    if PRECEDENCE[position] == "error":
        return False  # Keep the first report, because stopping the gang may have caused the later error.
    return cause.rank < known.rank  # This makes the result independent of the order of the reports.


def _precedence_index(cause: Cause) -> int:
    """Return the cause's index in `PRECEDENCE`. A cause with a lower index is more likely the root cause.

    A failure to deliver a valid result (`output`) counts as an `error`. An error without an exit code or signal means
    that the program never ran, so it has the separate position `UNSTARTED`.
    """
    if cause.kind not in ("error", "output"):
        return PRECEDENCE.index(cause.kind)
    has_status = cause.exit_code >= 0 or cause.signal > 0
    return PRECEDENCE.index("error" if has_status else UNSTARTED)


def keep_program_error(root_cause: Cause, replaced: Cause | None) -> Cause:
    """Return a new root cause, with the program's error from the cause that it replaces."""
    if replaced is None or not _is_failed_start(root_cause):
        return root_cause
    if replaced.tail_rank is not None:
        return _with_log(root_cause, replaced.tail_rank, replaced.tail)
    if _is_program_error(replaced) and replaced.rank != root_cause.rank:
        return _with_log(root_cause, replaced.rank, replaced.tail)
    return root_cause


def add_program_error(attempt: Attempt, failure: Cause, at_ms: int) -> Cause | None:
    """Return the attempt's cause with a program's error that was reported after it, or None if that adds nothing.

    The program must have failed first, because otherwise the stop may have caused its error.
    """
    cause = attempt.stop_cause
    if cause is None or not _is_failed_start(cause):
        return None
    if not (_is_program_error(failure) and failure.exit_code > 0 and 0 < at_ms < attempt.failed_at_ms):
        return None
    if cause.tail_rank is not None:
        if not explains(failure.tail, cause.tail):
            return None
        cause = replace(cause, message=cause.message.removesuffix(_error_suffix(cause.tail_rank, cause.tail)))
    return _with_log(cause, failure.rank, failure.tail)


def _is_program_error(cause: Cause) -> bool:
    return cause.kind == "error" and (cause.exit_code > 0 or cause.signal > 0)


def _is_failed_start(cause: Cause) -> bool:
    """Return whether the runtime could not start a rank in time, and the cause has no log of that rank."""
    has_own_log = bool(cause.tail) and cause.tail_rank is None
    if cause.rank < 0 or cause.reason or has_own_log:
        return False
    if cause.kind == "error":
        return cause.exit_code < 0 and not cause.signal
    return cause.kind in ("launch", "image-pull")


def _with_log(cause: Cause, rank: int, tail: str) -> Cause:
    return replace(cause, message=cause.message + _error_suffix(rank, tail), tail=tail, tail_rank=rank)


def _error_suffix(rank: int, tail: str) -> str:
    error = error_line(tail)
    return f"; rank {rank} reported {error}" if error else ""
