"""A cache that limits the total size of its values."""

from collections import OrderedDict


class SizedCache[K, V]:
    """A cache that evicts the least recently used values once their sizes add up to more than `limit_bytes`."""

    def __init__(self, limit_bytes: int) -> None:
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()
        self._free_bytes = limit_bytes

    def get(self, key: K) -> V | None:
        if key not in self._entries:
            return None
        self._entries.move_to_end(key)
        return self._entries[key][0]

    def put(self, key: K, value: V, size_bytes: int) -> None:
        self.discard(key)
        self._entries[key] = value, size_bytes
        self._free_bytes -= size_bytes
        while self._free_bytes < 0:
            self.discard(next(iter(self._entries)))

    def discard(self, key: K) -> None:
        if key in self._entries:
            self._free_bytes += self._entries.pop(key)[1]
