"""What the tasks of the demo print. Nothing is kept but when each began and ended: a line of a log follows from its
number, and all have the same length, so that any piece of any log can be made when somebody asks for it.

    offset 12_345 of a log ──► line 192 ──► "step    192  loss 2.4127 ..."

Called by the daemon as its log store.
"""

from __future__ import annotations

import math
from collections.abc import Callable

import anyio
import msgspec

from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.plugins.ports import Chunk
from ffd.plugins.simulated_task import Behaviour

LINE_MS = 500
WIDTH, RATE_WIDTH = 72, 18  # of a line, with its end; of its last column
LINES_MOST = 100_000  # of one log
POLL_MS = 100


class Ran(msgspec.Struct):
    """What is kept of an attempt. `ended_at_ms` 0: it runs."""

    began_at_ms: int
    replicas: int
    is_training: bool
    tail: bytes  # its last words, when it has ended
    ended_at_ms: int = 0


class Logs:
    """`ports.LogStore`. `wall_ms` tells the time."""

    def __init__(self, wall_ms: Callable[[], int], drop: Callable[[int], object]) -> None:
        self._wall_ms = wall_ms
        self._drop = drop  # told of each workflow that retention removes
        self._ran: dict[int, dict[AttemptId, Ran]] = {}

    def began(self, order: Launch, behaviour: Behaviour, at_ms: int) -> None:
        ran = Ran(at_ms, len(order.places), order.resources.gpu_count > 1, behaviour.tail.encode())
        self._ran.setdefault(order.attempt.workflow, {})[order.attempt] = ran

    def ended(self, attempt: AttemptId, at_ms: int) -> None:
        ran = self._find(attempt)
        if ran is not None and not ran.ended_at_ms:
            ran.ended_at_ms = at_ms

    def _find(self, attempt: AttemptId) -> Ran | None:
        return self._ran.get(attempt.workflow, {}).get(attempt)

    def _lines_count(self, ran: Ran) -> int:
        until_ms = ran.ended_at_ms or self._wall_ms()
        return min(1 + max(0, until_ms - ran.began_at_ms) // LINE_MS, LINES_MOST)

    def _size(self, attempt: AttemptId, rank: int) -> int:
        ran = self._find(attempt)
        if ran is None or not 0 <= rank < ran.replicas:
            return 0
        return self._lines_count(ran) * WIDTH + (len(ran.tail) if ran.ended_at_ms and not rank else 0)

    async def read(self, attempt: AttemptId, rank: int, offset: int, limit_bytes: int) -> Chunk:
        size = self._size(attempt, rank)
        start = max(0, size + offset) if offset < 0 else offset
        end = max(start, min(size, start + limit_bytes))
        ran = self._find(attempt)
        data = b""
        if ran is not None and start < end:
            first, count = start // WIDTH, self._lines_count(ran)
            lines = [_line(ran, attempt, rank, number) for number in range(first, min(count, end // WIDTH + 1))]
            text = b"".join(lines) + (ran.tail if end > count * WIDTH else b"")
            data = text[start - first * WIDTH : end - first * WIDTH]
            if first > count:  # in the middle of the last words
                data = ran.tail[start - count * WIDTH : end - count * WIDTH]
        return Chunk(start, data, end, eof=end >= size)

    async def wait(self, attempt: AttemptId, rank: int, offset: int, timeout_ms: int) -> bool:
        with anyio.move_on_after(timeout_ms / 1_000):
            while self._size(attempt, rank) <= offset:
                await anyio.sleep(POLL_MS / 1_000)
            return True
        return False

    async def ranks(self, attempt: AttemptId) -> list[int]:
        ran = self._find(attempt)
        return list(range(ran.replicas)) if ran is not None else []

    async def offset_at(self, attempt: AttemptId, rank: int, at_ms: int) -> int:
        ran = self._find(attempt)
        if ran is None:
            return 0
        before_count = max(0, -(-(at_ms - ran.began_at_ms) // LINE_MS))
        return min(before_count * WIDTH, self._size(attempt, rank))

    async def touched_at_ms(self, attempt: AttemptId) -> int:
        ran = self._find(attempt)
        return ran.began_at_ms + (self._lines_count(ran) - 1) * LINE_MS if ran is not None else 0

    async def remove(self, workflow: int) -> None:
        self._ran.pop(workflow, None)
        self._drop(workflow)


def _line(ran: Ran, attempt: AttemptId, rank: int, number: int) -> bytes:
    """Line `number` of a log, from 0."""
    noise = (attempt.workflow * 31 + attempt.item * 17 + rank * 7 + number * 13) % 97 / 97
    if ran.is_training:
        loss = 1.9 + 8 * math.exp(-number / 40) + noise / 20
        text, rate = (
            f"step {number * 20}  loss {loss:.4f}  grad norm {0.4 + noise:.3f}",
            f"{38 + 4 * noise:.2f}k tokens/s",
        )
    else:
        text, rate = f"batch {number}  {number * 512} records", f"{480 + 60 * noise:.0f} records/s"
    return f"{text:<{WIDTH - RATE_WIDTH - 1}}{rate:>{RATE_WIDTH}}\n".encode()
