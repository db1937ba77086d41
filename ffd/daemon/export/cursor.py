"""A sink's durable progress, and the deduplication keys of its messages."""

from __future__ import annotations

import re
from typing import NamedTuple

import msgspec

from ffd.core.pages import PublicEvent
from ffd.daemon.publisher import Position

RECORD_PREFIX = "export/"  # followed by the sink's name
_KEY = re.compile(r"([0-9a-f]+)-(\d{1,18})-(\d{1,18})-(\d{1,18})-(\d{1,18})")


class Key(NamedTuple):
    """A parsed deduplication key. The time tells events apart that reuse a position after a restore from a backup."""

    source: str
    generation: int
    position: Position
    at_ms: int


def parse_key(text: str) -> Key | None:
    match = _KEY.fullmatch(text)
    return match and Key(match[1], int(match[2]), (int(match[3]), int(match[4])), int(match[5]))


class Cursor(msgspec.Struct, kw_only=True):
    """The stored state of one sink.

    Attributes:
        source: A random ID, which keeps this sink's keys apart from those of other sinks and installations.
        generation: The number of replays. It is part of each key, so that brokers do not drop a replay as duplicates.
        origin: The position after which this generation began.
        position: Every event up to this position was delivered, skipped or filtered out.
        last_key: The key of the last message that the server acknowledged in this generation, or "".
        skipped_count: Events that the server refused.
        shortened_count: Events that were sent without their large fields.
        last_refusal: Which event was last skipped or shortened, and why.
        gap_count: Workflows that retention deleted before the sink had all their events.
        last_gap: A description of the latest of these deletions.
        gaps_until_ms: The workflows that had expired at this time are included in `gap_count`.
    """

    source: str
    generation: int = 0
    origin: Position
    position: Position
    last_key: str = ""
    skipped_count: int = 0
    shortened_count: int = 0
    last_refusal: str = ""
    gap_count: int = 0
    last_gap: str = ""
    gaps_until_ms: int = 0

    def key_of(self, event: PublicEvent) -> str:
        return f"{self.source}-{self.generation}-{event.id.replace('.', '-')}-{event.at_ms}"

    def replayed_after(self, position: Position) -> Cursor:
        changes = {"origin": position, "position": position, "last_key": "", "gaps_until_ms": 0}
        return msgspec.structs.replace(self, generation=self.generation + 1, **changes)
