"""Answer the task wrapper's "checkpoints" request, which reports what `checkpoint.each` has found."""

from __future__ import annotations

import msgspec

from ffd._daemon.leader_term import LeaderTerm
from ffd.core.model import AttemptId, _KeptCheckpoint
from ffd.core.reports import _CheckpointsScanned
from ffd.errors import Refusal
from ffd.protocol.shapes import StagingState


async def answer_scan(term: LeaderTerm, attempt: AttemptId, parts: dict[str, str]) -> StagingState:
    """Record a checkpoint that the task wrapper has found, and tell the wrapper which checkpoints are still needed.

    `parts` holds the fields of a `_KeptCheckpoint`, such as its ID and step, or is empty if the wrapper found none. The
    answer maps each checkpoint ID of the task to "kept" (still needed) or "released".
    """
    found = None
    if parts:
        found = _parse(parts)
    row = term.state.workflows[attempt.workflow].tasks[attempt.task].row
    await term.inbox.tell(_CheckpointsScanned(attempt, found, parts.get("is_rescan") == "True"))
    states = {each.id: "kept" for each in row.checkpoints}
    states.update({each.id: "released" for each in row.checkpoints if each.is_released})
    await term.commits.wait_durable()
    return StagingState(True, [states])


def _parse(parts: dict[str, str]) -> _KeptCheckpoint:
    try:
        found = msgspec.convert({**parts, "is_released": False}, _KeptCheckpoint, strict=False)
    except (msgspec.ValidationError, UnicodeError) as error:
        raise Refusal(f"the checkpoint is invalid: {error}", field="parts") from None
    has_valid_numbers = all(0 <= number < 10**18 for number in (found.step, found.saved_at_ms))
    if not has_valid_numbers or not 0 <= found.size_bytes < 1 << 49:
        raise Refusal("the checkpoint's step, time or size is out of range", field="parts")
    if not all(text.isprintable() for text in parts.values()):
        raise Refusal("the checkpoint's name and path must be printable", field="parts")
    return found
