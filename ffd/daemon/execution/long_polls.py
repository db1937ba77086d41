"""Hold the requests of tasks until their attempt changes in the way that they wait for, such as its gang being ready.

A request calls `wait` with its condition. `recheck` is called after each commit, with the items that it changed.

All requests that wait for the same thing share one condition, which is checked once for each commit that changes their
item. A gang of 512 that gets ready one replica at a time therefore costs 512 checks, and wakes each request once.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

import anyio

from ffd.core.cluster.failure_history import ItemKey, item_key
from ffd.core.model import AttemptId
from ffd.daemon.execution.poll_gc import PollCollector
from ffd.errors import FfdError, copy_of

WAKES_COUNT = 32  # requests answered per iteration of the event loop, so that a large gang does not block it
TICK_S, MIN_ROUNDED_WAIT_S = 0.2, 20.0  # see `_deadline_s`


class _Condition(NamedTuple):
    is_met: Callable[[], bool]
    waiters: dict[asyncio.Event, None]


class LongPolls:
    """The waiting requests of one leader term."""

    def __init__(self) -> None:
        self._items: dict[ItemKey, dict[tuple[int, str], _Condition]] = {}  # then by attempt number and subject
        self._waking: deque[asyncio.Event] = deque()
        self._closed: FfdError | None = None
        self._collector = PollCollector()

    async def wait(self, attempt: AttemptId, subject: str, is_met: Callable[[], bool], wait_s: float) -> None:
        """Wait for up to `wait_s` until `is_met` returns true. Callers with the same `subject` share one such function.

        Raises the error that was passed to `close`, if the leader term ends.
        """
        if wait_s > 0 and self._closed is None and not is_met():
            item, key, woken = item_key(attempt), (attempt.attempt, subject), asyncio.Event()
            conditions = self._items.setdefault(item, {})
            waiters = conditions.setdefault(key, _Condition(is_met, {})).waiters
            waiters[woken] = None
            try:
                with anyio.CancelScope(deadline=_deadline_s(wait_s)) as timeout:
                    await woken.wait()
            finally:
                if waiters.pop(woken, False) is None and not waiters:
                    self._remove(item, key)
            if timeout.cancelled_caught:
                self._collector.note_expired()
            if self._closed is not None:
                raise copy_of(self._closed)

    def recheck(self, items: Iterable[ItemKey]) -> None:
        """Wake the requests of these items whose condition is now met."""
        for item in items if self._items else ():
            for key, condition in list(self._items.get(item, {}).items()):
                if condition.is_met():
                    self._wake(item, key)

    def close(self, reason: FfdError) -> None:
        self._closed = reason
        for item, conditions in list(self._items.items()):
            for key in list(conditions):
                self._wake(item, key)

    def _wake(self, item: ItemKey, key: tuple[int, str]) -> None:
        waiters = self._remove(item, key).waiters
        if not self._waking:
            asyncio.get_running_loop().call_soon(self._wake_some)
        self._waking.extend(waiters)
        waiters.clear()

    def _wake_some(self) -> None:
        for _ in range(min(WAKES_COUNT, len(self._waking))):
            self._waking.popleft().set()
        if self._waking:
            asyncio.get_running_loop().call_soon(self._wake_some)

    def _remove(self, item: ItemKey, key: tuple[int, str]) -> _Condition:
        condition = self._items[item].pop(key)
        if not self._items[item]:
            del self._items[item]
        return condition


def _deadline_s(wait_s: float) -> float:
    """Round the end of a long wait down to a tick, because answering requests together takes less CPU time."""
    deadline_s = anyio.current_time() + wait_s
    return deadline_s - deadline_s % TICK_S if wait_s >= MIN_ROUNDED_WAIT_S else deadline_s
