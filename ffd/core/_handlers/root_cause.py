"""Choose the root cause of a failed attempt from its replicas' failures, whatever the order of their reports.

When one rank of a gang disappears, the others fail too, and their reports often arrive first:

    rank 0 exits with code 1, because its peer is gone     the attempt is stopping, with the cause `error`
    rank 2 is killed by that stop                          no change
    rank 1 is reported as lost, a minute later             the cause becomes `node-lost`, and the attempt ends

The kind of failure that comes first in `PRECEDENCE` is the root cause. Of several failures of that kind, it is the one
that happened first, unless its log only says that it has lost a peer, and the other's log has an exception.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from ffd.core._program_error import explains
from ffd.core._text import NOTHING_SAVED_SUFFIX
from ffd.core.model import Attempt, Cause

UNSTARTED: Final = "unstarted"  # stands for an `error` without an exit status, such as a missing image
INTERRUPTIONS: Final = ("node-lost", "preempted", "evicted")
# Each kind can make other replicas fail with a later kind. For example, a lost node causes NVLink errors on its peers.
PRECEDENCE: Final = (*INTERRUPTIONS, "gpu-error", "image-pull", "launch", "input", UNSTARTED, "oom", "timeout", "error")
# ffd's own reasons for a stop that an unnoticed interruption can explain: the other ranks hang, or the leader gives up
# and exits with 0. Its other reasons, such as a cancellation, are final.
SYMPTOMS: Final = ("timeout", "launch", "leader-done")


def is_root_cause(cause: Cause, at_ms: int, attempt: Attempt) -> bool:
    """Return whether a replica's failure replaces the cause for which its attempt is already stopping.

    `at_ms` is the time of the failure, or 0 if it is unknown.

    `cause` is the new failure. If ffd stopped the attempt for a reason of its own, that reason normally stays (see
    `SYMPTOMS`). If another replica's failure stopped it, the more likely root cause wins.
    """
    known = attempt.stop_cause
    if known is None:
        return False
    if cause.tail and cause == replace(known, tail=cause.tail):
        return True  # The same cause now has its log.
    if known.rank < 0 or known.kind not in PRECEDENCE:  # No replica's failure caused the stop.
        # The start timeout blamed a service's readiness probe, but a replica never started at all.
        is_unstarted = known.kind == "timeout" and cause.kind == "launch" and not attempt.running_at_ms
        return is_unstarted or (known.kind in SYMPTOMS and cause.kind in INTERRUPTIONS)
    return _outranks(cause, at_ms, known, attempt.failed_at_ms)


def _outranks(cause: Cause, at_ms: int, known: Cause, known_at_ms: int) -> bool:
    """Return whether the failure `cause` is more likely the root cause than the failure `known`, reported earlier.

    Compare them by `PRECEDENCE`, then by their messages and logs, then by time (0 if unknown), and last by rank.
    """
    position = _precedence_index(cause)
    known_position = _precedence_index(known)
    if position != known_position:
        return position < known_position
    if known.message.endswith(NOTHING_SAVED_SUFFIX) != cause.message.endswith(NOTHING_SAVED_SUFFIX):
        # Prefer the failure that does not say "saved no checkpoint": a rank can save after the others have exited.
        return known.message.endswith(NOTHING_SAVED_SUFFIX)
    if cause.exit_code == known.exit_code > 0:  # A launcher can take longer to exit than the peers of its worker.
        # Prefer a log with an error of its own to a log that only reports a lost peer.
        if explains(cause.tail, known.tail):
            return True
        if explains(known.tail, cause.tail):
            return False
    if at_ms and known_at_ms and at_ms != known_at_ms:
        return at_ms < known_at_ms
    # Timestamps can be as coarse as a second, and an exit status that is reported later may result from the stop.
    return PRECEDENCE[position] != "error" and cause.rank < known.rank


def _precedence_index(cause: Cause) -> int:
    """Return the cause's index in `PRECEDENCE`. A cause with a lower index is more likely the root cause.

    An `output` failure counts as an `error`. An error without an exit code or signal means that the program never ran,
    so it has the separate position `UNSTARTED`.
    """
    if cause.kind not in ("error", "output"):
        return PRECEDENCE.index(cause.kind)
    has_status = cause.exit_code >= 0 or cause.signal > 0
    return PRECEDENCE.index("error" if has_status else UNSTARTED)
