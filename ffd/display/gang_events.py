"""Shorten the text form of a large gang's events, which would otherwise have two lines for each replica."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from msgspec.structs import replace

if TYPE_CHECKING:
    from ffd.core.pages import PublicEvent

SHOWN_COUNT = 8
PER_REPLICA = ("replica.started", "replica.moved", "replica.ended")
NOTE = "; further such ranks are listed only by `ffd events --export`"


class GangEvents:
    """A filter for one event stream. It keeps an attempt's first replica events of each type and exit code."""

    def __init__(self) -> None:
        self._counts: dict[object, Counter[object]] = defaultdict(Counter)  # by unfinished attempt

    def shorten(self, events: Iterable[PublicEvent]) -> Iterator[PublicEvent]:
        for event in events:
            attempt = event.workflow, event.task, event.item, event.attempt
            if event.type == "attempt.ended":
                self._counts.pop(attempt, None)
            if event.type not in PER_REPLICA:
                yield event
                continue
            counts = self._counts[attempt]
            group = event.type, event.data.get("exit_code")
            counts[group] += 1
            if counts[group] <= SHOWN_COUNT:
                yield event
            elif counts[group] == SHOWN_COUNT + 1:
                yield replace(event, text=event.text + NOTE)
