"""The API types of event export."""

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Literal, NamedTuple, Protocol

from ffd.core.pages import Page

if TYPE_CHECKING:
    from ffd.plugins.event_sink import SinkSettings

__all__ = ["ExportControl", "SinkStatus"]


class SinkStatus(Page, frozen=True, kw_only=True):
    """The progress and problems of one event sink."""

    name: str
    kind: str
    state: Literal["idle", "sending", "failing"]
    server: str = ""  # the scheme and hosts of the URL
    position: str = ""  # the sink has every event up to this ID; a number without a dot is the end of that commit
    lag_ms: int = 0  # the age of the oldest event that the sink still needs
    sent_count: int = 0  # since this daemon became the leader, or since the last replay
    error_count: int = 0  # likewise
    last_error: str = ""
    last_error_at_ms: int = 0
    skipped_count: int = 0  # events that the server refused
    shortened_count: int = 0  # events that were sent without their large fields
    last_refusal: str = ""  # which event was last skipped or shortened, and why
    gap_count: int = 0  # workflows that retention removed before the sink had all their events
    last_gap: str = ""


class NoticeSink(NamedTuple):
    """A sink that sends notices. `next_at_ms` is when it will send one user's unsent news, or 0 if there is none."""

    settings: SinkSettings
    is_failing: bool
    next_at_ms: int


class ExportControl(Protocol):
    """What the API needs from the leader's event export."""

    def statuses(self) -> list[SinkStatus]: ...

    def notice_sinks(self, user: str) -> list[NoticeSink]: ...

    async def replay(
        self, name: str, after: str, since_at_ms: int, write: Callable[[Mapping[str, bytes | None]], Awaitable[None]]
    ) -> SinkStatus:
        """Move a sink's cursor, and store it by calling `write` with the records to change."""
        ...
