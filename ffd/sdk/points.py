"""Buffer the points that `ffd.progress` reports until the daemon has stored them.

Points are collected in numbered batches, with one column per metric. These three calls

    ffd.progress(1, loss=0.9)
    ffd.progress(2, loss=0.7, accuracy=0.5)
    ffd.progress(3, loss=float("nan"))

become one batch:

    {"writer": "5f0c…", "number": 0, "at_ms": 1767225600000, "steps": [1, 2, 3], "offsets_ms": [0, 40, 81],
     "values": {"loss": [0.9, 0.7, "nan"], "accuracy": [null, 0.5]}}

A batch never changes once it has a number. A reader can therefore ignore a repeated batch, and notice a missing one.
"""

from __future__ import annotations

import json
import os
import time
from collections import deque

BATCH_CELLS_COUNT = 16_384  # steps, times and values per batch, which makes at most about 400 KB
BATCH_NAMES_COUNT = 64  # a batch with this many metrics takes no further ones
MAX_BUFFER_BYTES = 64 << 20  # beyond this, the oldest batches are dropped


class PointBuffer:
    """The unsent points of one process. It is not thread-safe.

    `restart` is the number of times that torchrun has restarted its workers.
    """

    def __init__(self, restart: int = 0, limit_bytes: int = MAX_BUFFER_BYTES) -> None:
        local_rank = os.environ.get("LOCAL_RANK", "")
        process = int(local_rank) if local_rank.isascii() and local_rank.isdigit() else 0
        self._source = {"writer": os.urandom(6).hex(), "process": process, "restart": restart}
        self._limit_bytes = limit_bytes
        self._sealed: deque[str] = deque()  # encoded batches, oldest first
        self._sealed_bytes = 0
        self._number = 0
        self._at_ms = 0
        self._steps: list[int] = []
        self._offsets_ms: list[int] = []
        self._values: dict[str, list[float | str | None]] = {}

    @property
    def is_empty(self) -> bool:
        return not self._sealed and not self._steps

    @property
    def has_backlog(self) -> bool:
        """Whether a complete batch is waiting."""
        return bool(self._sealed)

    def add(self, step: int, metrics: dict[str, float | str]) -> None:
        if not metrics:
            return
        if len(self._values) >= BATCH_NAMES_COUNT and not metrics.keys() <= self._values.keys():
            self._seal()
        now_ms, row, values = time.time_ns() // 1_000_000, len(self._steps), self._values
        if not row:
            self._at_ms = now_ms
        self._steps.append(step)
        self._offsets_ms.append(now_ms - self._at_ms)
        for name, value in metrics.items():
            column = values.get(name)
            if column is None:
                column = values[name] = []
            if len(column) < row:
                column.extend([None] * (row - len(column)))
            column.append(value)
        if (row + 1) * (len(values) + 2) >= BATCH_CELLS_COUNT:
            self._seal()

    def oldest(self) -> str:
        """Return the oldest unsent batch as JSON, or "" if there are no points."""
        if not self._sealed and self._steps:
            self._seal()
        return self._sealed[0] if self._sealed else ""

    def remove(self, batch: str) -> None:
        """Forget a batch that `oldest` returned, unless it has been dropped in the meantime."""
        if self._sealed and self._sealed[0] is batch:
            self._sealed_bytes -= len(self._sealed.popleft())

    def _seal(self) -> None:
        points = {"at_ms": self._at_ms, "steps": self._steps, "offsets_ms": self._offsets_ms, "values": self._values}
        batch = json.dumps({**self._source, "number": self._number, **points}, separators=(",", ":"))
        self._number, self._steps, self._offsets_ms, self._values = self._number + 1, [], [], {}
        self._sealed.append(batch)
        self._sealed_bytes += len(batch)
        while self._sealed_bytes > self._limit_bytes:
            self._sealed_bytes -= len(self._sealed.popleft())
