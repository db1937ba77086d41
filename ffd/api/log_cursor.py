"""Encode a reader's position in many replicas' logs as a single cursor string, for resuming a log stream.

For each task instance (item), a cursor records the last attempt whose logs were fully delivered. It also records byte
offsets for partly delivered attempts. For example:

    roll/1=0-57,60;train/0/2/5@81920

Here, attempt 1 is complete for items 0-57 and 60 of the task `roll`. For item 0 of `train`, rank 5 of attempt 2
continues at byte 81920.

Clients treat the cursor as opaque. It contains no spaces, and it fits in an HTTP header as long as only a few logs are
partly delivered.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from ffd.core.model import AttemptId
from ffd.errors import Refusal

MAX_ITEMS = 1_000_000  # limits decoding, because a short range can expand to many items
_FINISHED_ENTRY = re.compile(r"([a-z0-9_]{1,64})/(\d{1,9})=([\d,-]+)")
_OFFSET_ENTRY = re.compile(r"([a-z0-9_]{1,64})/(\d{1,9})/(\d{1,9})/(\d{1,9})@(\d{1,18})")
_SPAN = re.compile(r"(\d{1,9})(?:-(\d{1,9}))?")


class Cursor:
    """A record of how much of each replica's log has been sent to one client, so that the stream can be resumed.

    A task instance (item) that was retried has several attempts. Finishing one of them finishes the earlier ones too.
    """

    def __init__(self) -> None:
        self._finished: dict[tuple[str, int], int] = {}
        self._offsets: dict[tuple[str, int, int], dict[int, int]] = {}
        self._finished_text: str | None = ""

    def offset(self, attempt: AttemptId, rank: int) -> int | None:
        """Return the offset at which to resume a replica's log, or None if none of the log has been delivered."""
        return self._offsets.get((attempt.task, attempt.item, attempt.attempt), {}).get(rank)

    def is_finished(self, attempt: AttemptId) -> bool:
        """Return whether all of the attempt's logs have been delivered."""
        return self._finished.get((attempt.task, attempt.item), 0) >= attempt.attempt

    def advance(self, attempt: AttemptId, rank: int, next_offset: int) -> None:
        self._offsets.setdefault((attempt.task, attempt.item, attempt.attempt), {})[rank] = next_offset

    def finish(self, attempt: AttemptId) -> None:
        """Record that the client has received all logs of this attempt and of the task instance's earlier attempts."""
        self._offsets.pop((attempt.task, attempt.item, attempt.attempt), None)
        if not self.is_finished(attempt):
            self._finished[(attempt.task, attempt.item)] = attempt.attempt
        self._finished_text = None

    def encode(self) -> str:
        if self._finished_text is None:
            self._finished_text = ";".join(self._encode_finished())
        partial = (
            f"{task}/{item}/{attempt}/{rank}@{offset}"
            for (task, item, attempt), ranks in sorted(self._offsets.items())
            for rank, offset in sorted(ranks.items())
        )
        return ";".join(filter(None, (self._finished_text, *partial)))

    def _encode_finished(self) -> Iterator[str]:
        groups: dict[tuple[str, int], list[int]] = {}
        for (task, item), attempt in sorted(self._finished.items()):
            groups.setdefault((task, attempt), []).append(item)
        for (task, attempt), items in groups.items():
            spans = (str(first) if first == last else f"{first}-{last}" for first, last in _spans(items))
            yield f"{task}/{attempt}={','.join(spans)}"

    @classmethod
    def decode(cls, text: str) -> Cursor:
        """Parse a cursor string produced by `encode`, where "" means the beginning.

        Raises `Refusal` (`invalid`) if the string is malformed.
        """
        cursor = cls()
        for entry in filter(None, text.split(";")):
            if match := _FINISHED_ENTRY.fullmatch(entry):
                task, number, spans = match.groups()
                for item in _expand_spans(spans, MAX_ITEMS - len(cursor._finished)):
                    cursor._finished[(task, item)] = int(number)
            elif match := _OFFSET_ENTRY.fullmatch(entry):
                task, index, number, rank, offset = match.groups()
                attempt = AttemptId(0, task, int(index), int(number))
                cursor.advance(attempt, int(rank), int(offset))
            else:
                raise _invalid_cursor()
        cursor._finished_text = None
        return cursor


def _spans(items: Iterable[int]) -> list[tuple[int, int]]:
    """Group sorted item indexes into inclusive (first, last) ranges."""
    spans: list[tuple[int, int]] = []
    for item in items:
        if spans and spans[-1][1] == item - 1:
            spans[-1] = (spans[-1][0], item)
        else:
            spans.append((item, item))
    return spans


def _expand_spans(text: str, remaining: int) -> Iterator[int]:
    for part in text.split(","):
        match = _SPAN.fullmatch(part)
        if match is None:
            raise _invalid_cursor()
        first, last = int(match[1]), int(match[2] or match[1])
        remaining -= last - first + 1
        if last < first or remaining < 0:
            raise _invalid_cursor()
        yield from range(first, last + 1)


def _invalid_cursor() -> Refusal:
    return Refusal(
        "invalid log cursor", field="cursor", hint="use a cursor from an earlier response, or omit it to start over"
    )
