"""The result cache, which maps cache keys to task results and evicts the oldest results first.

Each result is stored as one row and outlives the workflow that produced it. `State` updates the cache, and
`handlers.cache_lookup` reads it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator
from typing import Any

import msgspec

from ffd.core.limits import Limits
from ffd.core.model import Result

WILDCARD_PATH = "/"  # matches every artifact path; used when there are too many stale artifacts to list
_encode = msgspec.msgpack.Encoder().encode


Row = tuple[int, Result]  # (increasing sequence number, result)
_decode = msgspec.msgpack.Decoder(Row).decode
_decode_number = msgspec.msgpack.Decoder(tuple[int, msgspec.Raw]).decode


def with_artifacts(rows: Iterable[bytes], tasks: Collection[str]) -> Iterator[tuple[Result, list[str]]]:
    """Find the cached results of the named `tasks` that may have file artifacts. Yield (result, artifact paths).

    `rows` holds the encoded results. Every file artifact has a `size` key, so a row that does not contain that word is
    skipped without being decoded.
    """
    for row in rows:
        if b"size" in row and (result := _decode(row)[1]).origin.task in tasks:
            yield result, artifact_paths(result.outputs)


def artifact_paths(outputs: dict[str, Any]) -> list[str]:
    """Return the paths of the file and directory artifacts among the outputs.

    These artifacts are recognized by their `uri` and `size` keys, so a `json` output with both keys also matches.
    """
    uris = [value["uri"] for value in outputs.values() if isinstance(value, dict) and {"uri", "size"} <= set(value)]
    return [uri for uri in uris if isinstance(uri, str)]


class ResultCache:
    """The table of cached results. Results stay encoded to save memory, because most are never read."""

    __slots__ = ("_next_number", "_rows", "size_bytes")

    def __init__(self) -> None:
        # Oldest first. Unlike a dict, an OrderedDict finds its first entry quickly even after many deletions.
        self._rows: OrderedDict[str, bytes] = OrderedDict()
        self._next_number = 1
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        return iter(self._rows.items())

    def find(self, key: str) -> tuple[Result, int] | None:
        """Return the cached result and its encoded size in bytes, or None on a cache miss."""
        row = self._rows.get(key)
        return None if row is None else (_decode(row)[1], len(row))

    def keys_to_evict(self, more_bytes: int, limits: Limits) -> tuple[str, ...]:
        """Return the keys to evict, oldest first, so that the cache has space for a new result of `more_bytes`."""
        total_count, total_bytes = len(self._rows) + 1, self.size_bytes + more_bytes
        evicted = []
        for key, row in self._rows.items():
            if total_count <= limits.results_count and total_bytes <= limits.results_bytes:
                break
            evicted.append(key)
            total_count -= 1
            total_bytes -= len(row)
        return tuple(evicted)

    def keep(self, key: str, result: Result) -> bytes:
        """Store a result, replacing any result with the same key, and return its encoded row."""
        row = _encode((self._next_number, result))
        self._put(key, row)
        self._next_number += 1
        return row

    def drop(self, key: str) -> None:
        self.size_bytes -= len(self._rows.pop(key, b""))

    def load(self, rows: dict[str, bytes]) -> None:
        """Load stored results, oldest first. Raise `msgspec.DecodeError` if a row is invalid."""
        for number, key in sorted((_decode_number(row)[0], key) for key, row in rows.items()):
            self._put(key, rows[key])
            self._next_number = number + 1

    def _put(self, key: str, row: bytes) -> None:
        self.drop(key)
        self._rows[key] = row
        self.size_bytes += len(row)
