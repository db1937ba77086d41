"""The inbox: commands and reports that wait for the writer, each in the order they came; as many of each as
`limits.inbox_count`. Commands go first: who cancels a workflow need not wait for all that its tasks report meanwhile.

A full inbox refuses commands (Unavailable: safe to retry, names the limit) and makes reporters wait: the watcher then
stops reading, and the runtime holds on to what it saw. Filled by the engine, the watcher and the timers; emptied by the
controller alone. Never here: what an input means.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

from ffd.core.commands import Answer, AnyCommand
from ffd.core.reports import AnyReport, Poke
from ffd.daemon.failpoints import Failpoints
from ffd.errors import FfdError, Unavailable, copy_of

Waiter = asyncio.Future[Answer | None]


class Entry(NamedTuple):
    """One input, and who waits for its answer (None: nobody)."""

    given: AnyCommand | AnyReport
    waiter: Waiter | None


class Inbox:
    """One per reign: what was not taken when it closes is answered with the reason."""

    def __init__(self, limit_count: int, failpoints: Failpoints) -> None:
        self._limit_count = limit_count
        self._failpoints = failpoints
        self._commands: deque[Entry] = deque()
        self._reports: deque[Entry] = deque()
        self._filled = asyncio.Event()
        self._room = asyncio.Event()
        self._is_poked = False
        self._refusal: FfdError | None = None
        self._closed: FfdError | None = None

    def __len__(self) -> int:
        return len(self._commands) + len(self._reports)

    # ---------------------------------------------------------------------------------------------- who fills it

    async def ask(self, command: AnyCommand) -> Answer:
        """The answer, once durable. A caller that goes away meanwhile changes nothing: the command is carried out.
        Raises what the core refused with; Unavailable when full or closed; the reason given to `refuse_commands`."""
        reason = self._closed or self._refusal
        if reason is not None:
            raise copy_of(reason)
        if len(self._commands) >= self._limit_count:
            raise Unavailable(
                f"{len(self._commands)} commands wait for the daemon (limits.inbox_count)",
                field="limits.inbox_count",
                hint="try again in a moment",
            )
        waiter: Waiter = asyncio.get_running_loop().create_future()
        self._commands.append(Entry(command, waiter))
        self._filled.set()
        await self._failpoints.reach("inbox.accepted")
        answer = await waiter
        assert answer is not None
        return answer

    async def tell(self, report: AnyReport) -> None:
        """Hand over a fact of the SDK, waiting for room; returns once durable, raises what the core refused with."""
        await self._wait_for_room()
        waiter: Waiter = asyncio.get_running_loop().create_future()
        self._put(Entry(report, waiter))
        await waiter

    async def report(self, reports: Sequence[AnyReport]) -> None:
        """Hand over facts, waiting for room as often as needed. Returns when all are in; nobody waits for them."""
        start = 0
        while start < len(reports):
            await self._wait_for_room()
            room = self._limit_count - len(self._reports)
            self._reports.extend(Entry(report, None) for report in reports[start : start + room])
            self._filled.set()
            start += room

    def poke(self) -> None:
        """Ask for one more step, behind what waits now. Never refused, and never more than one waits."""
        if not self._is_poked:
            self._is_poked = True
            self._put(Entry(Poke(), None))

    def _put(self, entry: Entry) -> None:
        self._reports.append(entry)
        self._filled.set()

    async def _wait_for_room(self) -> None:
        while len(self._reports) >= self._limit_count and not self._closed:
            self._room.clear()
            await self._room.wait()
        if self._closed:
            raise copy_of(self._closed)

    # --------------------------------------------------------------------------------------------- who empties it

    async def take(self, most: int, gather: int = 1, is_free: Callable[[], bool] = lambda: True) -> list[Entry]:
        """Up to `most` entries, oldest first, half of them commands if reports wait, too. Waits for one, and for
        `gather` while what they are for is not free (`wake` tells when it may be)."""
        while not len(self) or (len(self) < gather and not is_free()):
            self._filled.clear()
            await self._filled.wait()
        commands, reports = self._commands, self._reports
        first = min(len(commands), max(most - len(reports), (most + 1) // 2))
        taken = [commands.popleft() for _ in range(first)]
        taken += [reports.popleft() for _ in range(min(most - first, len(reports)))]
        if self._is_poked and any(type(entry.given) is Poke for entry in taken):
            self._is_poked = False
        self._room.set()
        return taken

    def wake(self) -> None:
        """Have `take` ask again whether it is free."""
        self._filled.set()

    def refuse_commands(self, reason: FfdError | None) -> None:
        """While `reason` is set no command gets in, and those that wait are answered with it. Reports go on."""
        self._refusal = reason
        if reason is not None:
            while self._commands:
                settle(self._commands.popleft().waiter, reason)

    def close(self, reason: FfdError) -> None:
        """The reign is over: nothing gets in any more; who waits gets the reason."""
        self._closed = reason
        self._room.set()
        for waiting in (self._commands, self._reports):
            while waiting:
                settle(waiting.popleft().waiter, reason)


def settle(waiter: Waiter | None, answer: Answer | FfdError | None) -> None:
    """Give the answer, if somebody waits for it and is still there."""
    if waiter is None or waiter.done():
        return
    if isinstance(answer, FfdError):
        waiter.set_exception(copy_of(answer))
    else:
        waiter.set_result(answer)
