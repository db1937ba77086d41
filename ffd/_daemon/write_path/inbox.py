"""The controller's bounded input queues, which provide backpressure.

Commands and reports have separate FIFO queues, each limited to `limits.inbox_count` entries. Commands are taken first,
so a cancellation does not wait behind a backlog of task reports.

Teams share the command queue (see `core._quota.teams`). If a batch cannot hold all commands, the teams take turns. The
commands of one team stay in order. No command moves past an entry that `Inbox.write` has queued.

When the command queue is full, new commands are rejected with Unavailable and can safely be retried. When the report
queue is full, senders block. The watcher then stops reading, and the runtime keeps its undelivered reports.

The engine, the watcher and the timers add inputs. The controller is the only consumer.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import NamedTuple

from ffd._daemon.failpoints import Failpoints
from ffd._daemon.write_path.commit_size import BATCH_BYTES, payload_bytes
from ffd.core._quota.teams import TeamUsage, team_of
from ffd.core.commands import Answer, AnyCommand, Command
from ffd.core.reports import AnyReport, Poke, RecordsQueued
from ffd.errors import FfdError, Unavailable, copy_of
from ffd.plugins._interfaces.records import Attachment, Changes

Waiter = asyncio.Future[Answer | None]


class Entry(NamedTuple):
    """A client command or status report that is queued for the controller.

    Attributes:
        given: The command or report.
        waiter: The future that receives the response, or None if no response is expected.
        attachment: Returns the records to write in the same commit.
    """

    given: AnyCommand | AnyReport
    waiter: Waiter | None
    attachment: Attachment | None = None


class Inbox:
    """The queues of client commands and task status reports that are waiting for the controller to process them."""

    def __init__(self, limit_count: int, failpoints: Failpoints) -> None:
        self._limit_count = limit_count
        self._failpoints = failpoints
        self._commands: deque[Entry] = deque()
        self._usage = TeamUsage()  # the number of queued commands per team
        self._reports: deque[Entry] = deque()
        self._filled = asyncio.Event()  # wakes the controller when an input arrives
        self._not_full = asyncio.Event()  # wakes the senders that wait for room in the report queue
        self._is_poked = False  # whether an empty input from `poke` is queued
        self._command_error: FfdError | None = None  # while set, commands fail with this error
        self._closed: FfdError | None = None  # the error for all inputs once the leader term has ended

    def __len__(self) -> int:
        return len(self._commands) + len(self._reports)

    # ---------------------------------------------------------------------------------------------- producers

    async def ask(self, command: AnyCommand, attachment: Attachment | None = None) -> Answer:
        """Queue a command and return its response once the result is durable.

        A queued command is executed even if the caller is cancelled. `attachment` is called with the core's response,
        even a rejection, and returns records to write in the same commit, such as an audit entry.

        Raises:
            Refusal: The core rejected the command.
            Unavailable: The inbox is full or closed.
            FfdError: Commands are disabled, and this is the error passed to `refuse_commands`.
        """
        answer = await self._queue_command(command, attachment)
        assert answer is not None
        return answer

    async def write(self, changes: Changes) -> None:
        """Queue changes to records, and wait until they are durable. Raises the same errors as `ask`."""
        await self._queue_command(RecordsQueued(), lambda answer: changes)

    async def _queue_command(self, given: AnyCommand | RecordsQueued, attachment: Attachment | None) -> Answer | None:
        """Add `given` to the command queue and wait for the response. See `ask` for the errors."""
        reason = self._closed or self._command_error
        if reason is not None:
            raise copy_of(reason)
        # The queue may be full, or this team may have used up its share of it.
        if self._usage.room(_team(given), self._limit_count) <= 0:
            raise Unavailable(
                f"the daemon is overloaded: {len(self._commands)} commands are already queued (limits.inbox_count)",
                field="limits.inbox_count",
                hint="try again in a moment",
            )
        waiter: Waiter = asyncio.get_running_loop().create_future()
        self._commands.append(Entry(given, waiter, attachment))
        self._usage.add(_team(given), 1)
        self._filled.set()
        await self._failpoints.reach("inbox.accepted")
        return await waiter

    async def tell(self, report: AnyReport) -> None:
        """Queue data that a running task sent, such as an output or a checkpoint, and wait until it is stored durably.

        Blocks while the queue is full. If the core responds with an error, that error is raised.
        """
        await self._wait_until_not_full()
        waiter: Waiter = asyncio.get_running_loop().create_future()
        self._queue_report(Entry(report, waiter))
        await waiter

    async def report(self, reports: Sequence[AnyReport]) -> None:
        """Queue status reports, such as replica exits, without waiting for the controller to process them.

        Blocks while the report queue is full.
        """
        start = 0
        while start < len(reports):
            await self._wait_until_not_full()
            free_slots = self._limit_count - len(self._reports)
            self._reports.extend(Entry(report, None) for report in reports[start : start + free_slots])
            self._filled.set()
            start += free_slots

    def poke(self) -> None:
        """Queue an empty input, so that the core continues its postponed work even if no other input arrives.

        The empty input is accepted even if the queue is full. Does nothing if one is already queued.
        """
        if not self._is_poked:
            self._is_poked = True
            self._queue_report(Entry(Poke(), None))

    def _queue_report(self, entry: Entry) -> None:
        self._reports.append(entry)
        self._filled.set()

    async def _wait_until_not_full(self) -> None:
        """Wait for room in the report queue. If the inbox is closed, raise the error that was passed to `close`."""
        while len(self._reports) >= self._limit_count and not self._closed:
            self._not_full.clear()
            await self._not_full.wait()
        if self._closed:
            raise copy_of(self._closed)

    # --------------------------------------------------------------------------------------------- consumer

    async def wait_for_input(self) -> None:
        while not (self._commands or self._reports):
            self._filled.clear()
            await self._filled.wait()

    async def take(self, most: int, gather: int = 1, is_free: Callable[[], bool] = lambda: True) -> list[Entry]:
        """Wait for commands or reports, then remove and return a batch of them.

        The batch lists commands before reports, each oldest first. If both queues have a backlog, each gets half of the
        batch. Fewer inputs are taken if they carry too much data for one commit.

        Args:
            most: The maximum batch size.
            gather: The number of inputs to wait for while the store is busy. If the store is idle, one is enough.
            is_free: Returns whether the store is idle. Call `wake` when its result may have changed.
        """
        commands = self._commands
        reports = self._reports
        while True:
            count = len(commands) + len(reports)
            if count > 0 and (count >= gather or is_free()):
                break
            self._filled.clear()
            await self._filled.wait()

        half_batch = (most + 1) // 2
        room_for_commands = max(most - len(reports), half_batch)
        command_count = min(len(commands), room_for_commands)
        # If some commands must wait and several teams have sent commands, share the batch among the teams.
        if len(commands) > command_count and len(self._usage.amounts) > 1:
            _interleave_teams(commands)
        taken = _take_from(commands, command_count)
        for entry in taken:
            self._usage.add(_team(entry.given), -1)
        taken += _take_from(reports, most - len(taken))
        if self._is_poked and any(type(entry.given) is Poke for entry in taken):
            self._is_poked = False  # The empty input from `poke` has left the queue, so another may be added.
        self._not_full.set()
        return taken

    def wake(self) -> None:
        """Wake a blocked `take` call so that it checks again whether the store has become idle."""
        if self._commands or self._reports:
            self._filled.set()

    def refuse_commands(self, reason: FfdError | None) -> None:
        """Reject queued and future commands with `reason`, or accept commands again if it is None.

        Reports are not affected.
        """
        self._command_error = reason
        if reason is not None:
            self._usage = TeamUsage()
            while self._commands:
                resolve_waiter(self._commands.popleft().waiter, reason)

    def close(self, reason: FfdError) -> None:
        """Fail all queued and future inputs with `reason` when the leader term ends."""
        self._closed = reason
        self._not_full.set()
        for waiting in (self._commands, self._reports):
            while waiting:
                resolve_waiter(waiting.popleft().waiter, reason)


def _team(given: AnyCommand | AnyReport) -> str:
    """Return the team whose share of the command queue an input uses, or "" if the input is not a command."""
    if isinstance(given, Command):
        return team_of(given.project)
    return ""


def _interleave_teams(queue: deque[Entry]) -> None:
    """Reorder the commands so that the teams take turns. For teams a and b, `a1 a2 a3 b1` becomes `a1 b1 a2 a3`.

    The queue can also hold changes to records, such as role grants (`Inbox.write`). Only the commands before the first
    such change are reordered.
    """
    seen: Counter[str] = Counter()

    def turn(entry: Entry) -> int:
        """Count this command, and return 1 for a team's first command, 2 for its second, and so on."""
        team = _team(entry.given)
        seen[team] += 1
        return seen[team]

    leading_commands = takewhile(lambda entry: isinstance(entry.given, Command), queue)
    ordered = sorted(leading_commands, key=turn)
    for _ in ordered:
        queue.popleft()
    queue.extendleft(reversed(ordered))


def _take_from(queue: deque[Entry], count: int) -> list[Entry]:
    """Remove up to `count` entries from the queue, and stop early once they carry enough data for one commit."""
    taken = []
    size_bytes = 0
    for _ in range(min(count, len(queue))):
        entry = queue.popleft()
        taken.append(entry)
        size_bytes += payload_bytes(entry.given)
        if size_bytes >= BATCH_BYTES:
            break
    return taken


def resolve_waiter(waiter: Waiter | None, answer: Answer | FfdError | None) -> None:
    """Complete `waiter` with a result or an error. Do nothing if it is None or already done."""
    if waiter is None or waiter.done():
        return
    if isinstance(answer, FfdError):
        waiter.set_exception(copy_of(answer))
    else:
        waiter.set_result(answer)
