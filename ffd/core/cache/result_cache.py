"""Results that later tasks may have (`cache`), by the key that says what was done for them; the oldest make room.

An index of State, as the store has it: one row each. They outlive the workflows that made them. Written by `State`,
read by `reuse`. Never here: what the key of a task is (`deed`).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator
from typing import Any

import msgspec

from ffd.core.limits import Limits
from ffd.core.model import Result

EACH_PATH = "/"  # among lost artifacts: stands for the path of each, where they are too many to be named
_encode = msgspec.msgpack.Encoder().encode


Row = tuple[int, Result]  # a number, which grows from each to the next
_decode = msgspec.msgpack.Decoder(Row).decode
_decode_number = msgspec.msgpack.Decoder(tuple[int, msgspec.Raw]).decode


def with_artifacts(rows: Iterable[bytes], tasks: Collection[str]) -> Iterator[tuple[Result, list[str]]]:
    """Those of these tasks, with the paths of their artifacts. Rows of others are hardly looked at."""
    for row in rows:
        if b"size" in row and (result := _decode(row)[1]).origin.task in tasks:
            yield result, paths_of(result.outputs)


def paths_of(outputs: dict[str, Any]) -> list[str]:
    """Where the artifacts are that were files or directories of the task: these have a size. An output of type `json`
    may look like one."""
    found = [value["uri"] for value in outputs.values() if isinstance(value, dict) and {"uri", "size"} <= set(value)]
    return [uri for uri in found if isinstance(uri, str)]


class Results:
    """Kept as rows: most are never asked for, and a row is small."""

    __slots__ = ("_next_number", "_rows", "size_bytes")

    def __init__(self) -> None:
        self._rows: OrderedDict[str, bytes] = OrderedDict()  # oldest first, found at once however many have left
        self._next_number = 1
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        return iter(self._rows.items())

    def find(self, key: str) -> tuple[Result, int] | None:
        """It, and its size."""
        row = self._rows.get(key)
        return None if row is None else (_decode(row)[1], len(row))

    def oldest_beyond(self, more_bytes: int, limits: Limits) -> tuple[str, ...]:
        """Those that have to go before one more of this size comes."""
        left_count, left_bytes = len(self._rows) + 1, self.size_bytes + more_bytes
        found = []
        for key, row in self._rows.items():
            if left_count <= limits.results_count and left_bytes <= limits.results_bytes:
                break
            found.append(key)
            left_count -= 1
            left_bytes -= len(row)
        return tuple(found)

    def keep(self, key: str, result: Result) -> bytes:
        """In place of an earlier one with that key. Returns its row."""
        row = _encode((self._next_number, result))
        self._put(key, row)
        self._next_number += 1
        return row

    def drop(self, key: str) -> None:
        self.size_bytes -= len(self._rows.pop(key, b""))

    def load(self, rows: dict[str, bytes]) -> None:
        """As they were stored. Raises msgspec.DecodeError on a row that is not ours."""
        for number, key in sorted((_decode_number(row)[0], key) for key, row in rows.items()):
            self._put(key, rows[key])
            self._next_number = number + 1

    def _put(self, key: str, row: bytes) -> None:
        self.drop(key)
        self._rows[key] = row
        self.size_bytes += len(row)
