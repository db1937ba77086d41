"""A semaphore that stops one team from taking all slots, as for blob transfers (see `ffd.core.quota.teams`)."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import anyio

from ffd.core.quota.teams import TeamUsage


class TeamSlots:
    """A limited number of slots for concurrent work, such as blob uploads.

    A team below its equal share does not wait for the slots that another team holds. A slot that becomes free goes to
    the waiting team that holds the fewest. `on_delayed` is called with each team that has to wait.
    """

    def __init__(self, count: int, on_delayed: Callable[[str], None] = lambda team: None) -> None:
        self._on_delayed = on_delayed
        self._count = count
        self._held = TeamUsage()
        self._waiting: dict[str, dict[anyio.Event, None]] = {}  # by team, oldest first

    async def acquire(self, team: str) -> None:
        granted = anyio.Event()
        self._waiting.setdefault(team, {})[granted] = None
        self._grant()
        if not granted.is_set():
            self._on_delayed(team)
        try:
            await granted.wait()
        except BaseException:
            if granted.is_set():
                self.release(team)
            else:
                self._stop_waiting(team, granted)
            raise

    def release(self, team: str) -> None:
        self._held.add(team, -1)
        self._grant()

    @asynccontextmanager
    async def slot(self, team: str) -> AsyncIterator[None]:
        await self.acquire(team)
        try:
            yield
        finally:
            self.release(team)

    def _grant(self) -> None:
        while self._waiting:
            team = min(self._waiting, key=lambda name: self._held.amounts.get(name, 0))
            if self._held.room(team, self._count) <= 0:
                return
            granted = next(iter(self._waiting[team]))
            self._stop_waiting(team, granted)
            self._held.add(team, 1)
            granted.set()

    def _stop_waiting(self, team: str, granted: anyio.Event) -> None:
        waiting = self._waiting.pop(team)  # adding it again puts the team last among equals
        del waiting[granted]
        if waiting:
            self._waiting[team] = waiting
