"""The interface of long-term (cold) log storage. `plugins.logs.tiered` joins it with the local (hot) log files.

A cold store holds each log as immutable segments, which are byte ranges at their original offsets. Segments may
overlap, e.g. after a failover, and then hold the same bytes. A repeated or late write is therefore harmless, and cold
stores need no locks.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from ffd.core.model import AttemptId


class LogKey(NamedTuple):
    """The name of one replica's log. `database` is a random ID, because another database reuses the workflow IDs."""

    database: str
    attempt: AttemptId
    rank: int


class Segment(NamedTuple):
    """The description of the bytes [start, end) of a log.

    Attributes:
        before_at_ms: A time before which all of these bytes were written.
        dropped_start: The start of the range that truncation had removed from the log when the segment was shipped.
        dropped_end: The end of that range, or 0 if the log was not truncated.
    """

    start: int
    end: int
    before_at_ms: int
    dropped_start: int = 0
    dropped_end: int = 0


class Content(NamedTuple):
    """The contents of a segment.

    Attributes:
        times: (time, offset) pairs, each of which says that the bytes before the offset were written before that time.
        position: The runtime's note on how to continue collecting the log after this segment, or "".
    """

    data: bytes
    times: tuple[tuple[int, int], ...] = ()
    position: str = ""


class FinalSize(NamedTuple):
    """The size of a finished log, or 0 if it is unknown, and whether ffd has deleted the log after its TTL."""

    size: int = 0
    is_expired: bool = False


class FinalSizes(Protocol):
    """Durable storage for the sizes of finished logs, outside the cold store."""

    async def get(self, attempt: AttemptId, rank: int) -> FinalSize: ...

    async def extend(self, attempt: AttemptId, rank: int, size: int, *, is_first: bool = False) -> None:
        """Record durably that a log has at least `size` bytes. `is_first` promises that it has no record yet."""
        ...


class ColdLogStore(Protocol):
    """Durable storage for log segments. Any method may raise `Unavailable` or another `FfdError`."""

    async def put(self, log: LogKey, segment: Segment, content: Content, replaces: Segment | None = None) -> None:
        """Store a segment, and return once it is durable.

        `replaces` is a stored segment with the same start and no later end, which the store may then delete.
        """
        ...

    async def segments(self, log: LogKey) -> list[Segment]:
        """Return the log's segments in ascending order, without reading their contents."""
        ...

    async def get(self, log: LogKey, segment: Segment) -> Content | None:
        """Return a segment's contents, or None if it has been replaced or deleted."""
        ...

    async def ranks(self, database: str, attempt: AttemptId) -> list[int]:
        """Return the attempt's ranks that have a segment, in ascending order."""
        ...

    async def drop(self, log: LogKey, start: int, end: int) -> None:
        """Delete the segments that lie entirely within [start, end)."""
        ...

    async def remove(self, database: str, workflows: Sequence[int]) -> None:
        """Delete all logs of these workflows."""
        ...

    async def close(self) -> None: ...
