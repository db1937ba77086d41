"""A short time in which hardware gets no new work, after early errors in a row. See `handlers.faults.rests`."""

from typing import Literal

import msgspec

# The kinds are stored and published, so never remove one.
RestKind = Literal[
    "optional",  # No work was waiting for the hardware. The rest ends as soon as a task needs it.
    "short",  # Work waits for the hardware, and ffd neither preempts nor asks for other nodes in its place.
    "long",  # The hardware has rested four times, and counts as missing, as in a quarantine.
]


class Rest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The rest of a node or GPU."""

    kind: RestKind
    since_at_ms: int
    until_at_ms: int
    evidence: str  # describes the streak
