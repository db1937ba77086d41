"""Tell the timers of `timeout.idle` and `timeout.step` when an attempt was last active, or last made a step.

Time in which the daemon cannot hear a task counts for neither: both periods start again when such an outage ends.
Without reports, a hung program looks like one that is cut off, so the task wrapper of rank 0 also sends keepalives:

    New steps   Keepalives   Log of rank 0          Conclusion
    none        arrive       anything               the program hangs, and is stopped
    none        none         grows, or unreadable   the task is cut off (its wrapper prints that), and continues
    none        none         silent                 the whole replica is frozen, and is stopped

A hung log directory is an outage too, because a process sends its next report only once its points are stored.

A step is a training step that the program reports. A task is cut off if its messages do not reach the daemon.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from ffd._daemon.dependencies import Dependencies
from ffd._daemon.execution.ephemeral import Ephemeral
from ffd._portable.keepalive import keepalive_interval_ms
from ffd.core._state.apply import State
from ffd.core._views.gang_roles import watched_ranks
from ffd.core._workflow.staging import needs_staging
from ffd.core.model import AttemptId
from ffd.errors import FfdError
from ffd.plugins._interfaces import optional
from ffd.plugins.ports import Runtime

LATE_KEEPALIVE_FACTOR = 3  # after this many intervals without a keepalive, a task is cut off
STALL_MS = 20_000  # a longer wait for the log store is an outage; the SDK abandons a call after 30 seconds


@dataclass(slots=True)
class _Contact:
    """The keepalives, outages and log status of one attempt that has `timeout.idle` or `timeout.step`."""

    late_ms: int  # a longer gap between keepalives is an outage
    keepalive_at_ms: int = 0
    outage_ended_at_ms: int = 0
    is_cut_off: bool = False  # as the daemon's log last said
    printing_ranks: set[tuple[int, ...]] = field(default_factory=set)  # the groups of ranks whose logs have had output
    is_log_missing: bool = False
    held_since_ms: list[int] = field(default_factory=list)  # for each report that waits for the log directory

    @property
    def stall_ms(self) -> int:
        return min(self.late_ms, STALL_MS)


class Activity:
    """The activity of the running attempts during one leader term. All times are wall-clock times."""

    def __init__(self, deps: Dependencies, runtime: Runtime, state: State, ephemeral: Ephemeral) -> None:
        self._deps = deps
        self._runtime = runtime
        self._state = state
        self._ephemeral = ephemeral
        self._now_ms = deps.clock.wall_ms
        self._started_at_ms = self._now_ms()
        self._log_stall_ended_at_ms = 0
        self._contacts: dict[AttemptId, _Contact] = {}

    async def last_activity_ms(self, attempt: AttemptId) -> int:
        """Return when the attempt last wrote log output or showed activity through the SDK, such as a heartbeat."""
        contact = self._contact(attempt)
        output_ms = await self._last_output_ms(attempt, contact, watched_ranks(self._state, attempt))
        return max(output_ms, self._ephemeral.active_at_ms(attempt), self._last_outage_ms(contact))

    async def last_step_ms(self, attempt: AttemptId) -> int:
        """Return when the attempt last reported a new step, or 0 if `timeout.step` does not apply now.

        It does not apply before the first step, or while the task wrapper stores artifacts.
        """
        if self._state.current(attempt) is None or self._ephemeral.liveness(attempt).phases:
            return 0
        contact = self._contact(attempt)
        stepped_at_ms = await self._reported_step_ms(attempt)
        if self._is_cut_off(attempt, contact):
            if not contact.is_cut_off:
                hint = "check the network between the task and the daemon"
                self._deps.log.warning("cannot hear a task", attempt=attempt.label(), hint=hint)
            contact.is_cut_off = True
            if not stepped_at_ms:  # The first step may be among the missing reports.
                return self._now_ms()
            stepped_at_ms = max(stepped_at_ms, await self._last_output_ms(attempt, contact, (0,)))
        if not stepped_at_ms:
            return 0
        return max(stepped_at_ms, self._last_outage_ms(contact))

    def is_unheard(self, attempt: AttemptId) -> bool:
        """Return whether the attempt is known to be cut off from the daemon now."""
        contact = self._contacts.get(attempt)
        return contact is not None and self._is_cut_off(attempt, contact)

    def note_keepalive(self, attempt: AttemptId) -> None:
        contact = self._contact(attempt)
        if self._is_keepalive_late(contact):
            contact.outage_ended_at_ms = self._now_ms()
        if contact.is_cut_off:
            self._deps.log.info("a task is heard again", attempt=attempt.label())
        contact.is_cut_off = False
        contact.keepalive_at_ms = self._now_ms()

    @contextmanager
    def holding_report(self, attempt: AttemptId) -> Iterator[None]:
        """Time a block that writes the attempt's progress report to the log directory.

        If the write hangs, the task cannot send its next report. Its timeouts then start again when the write ends.
        """
        contact = self._contact(attempt)
        since_ms = self._now_ms()
        contact.held_since_ms.append(since_ms)
        try:
            yield
        finally:
            contact.outage_ended_at_ms = self._last_outage_ms(contact)
            contact.held_since_ms.remove(since_ms)

    def end_attempt(self, attempt: AttemptId) -> None:
        self._contacts.pop(attempt, None)

    def _contact(self, attempt: AttemptId) -> _Contact:
        """Return the record of the attempt's keepalives and outages, creating it if needed.

        An attempt that has ended, or has neither timeout, gets a throwaway record, so callers need no special case.
        """
        if attempt in self._contacts:
            return self._contacts[attempt]
        current = self._state.current(attempt)
        timeout_ms = 0 if current is None else current[1].vertex.spec.timeouts._hang_ms
        if not timeout_ms:
            return _Contact(late_ms=STALL_MS)
        self._contacts[attempt] = _Contact(late_ms=LATE_KEEPALIVE_FACTOR * keepalive_interval_ms(timeout_ms))
        return self._contacts[attempt]

    def _last_outage_ms(self, contact: _Contact) -> int:
        if contact.held_since_ms and self._now_ms() - contact.held_since_ms[0] > contact.stall_ms:
            return self._now_ms()
        return contact.outage_ended_at_ms

    def _is_keepalive_late(self, contact: _Contact) -> bool:
        return self._now_ms() - (contact.keepalive_at_ms or self._started_at_ms) > contact.late_ms

    def _is_cut_off(self, attempt: AttemptId, contact: _Contact) -> bool:
        current = self._state.current(attempt)
        if current is None:
            return False
        live, task, _, running = current
        # A task without the wrapper sends no keepalives, and neither does one that an earlier release started.
        is_inherited = running.running_at_ms < self._started_at_ms and not self._ephemeral.progress_at_ms(attempt)
        sends_keepalives = contact.keepalive_at_ms or (is_inherited and needs_staging(live, task))
        if sends_keepalives and 0 not in running.exited:
            return self._is_keepalive_late(contact)
        return optional.supports(self._runtime, optional.SupportsUnobserved) and self._runtime.is_unobserved(attempt)

    async def _reported_step_ms(self, attempt: AttemptId) -> int:
        """Return when the attempt last reported a new step, or 0 if it has reported none.

        A new leader does not know the times of earlier steps. If an adopted attempt has stored metrics but no new step
        yet, return the start of this leader term, so that a program that already hangs still times out.
        """
        current = self._state.current(attempt)
        series = self._deps.series
        is_inherited = current is not None and current[3].running_at_ms < self._started_at_ms
        if is_inherited and series is not None and not self._ephemeral.stepped_at_ms(attempt):
            with suppress(OSError, FfdError):
                if await series.version(attempt) is not None:
                    return self._ephemeral.stepped_at_ms(attempt) or self._started_at_ms
        return self._ephemeral.stepped_at_ms(attempt)

    async def _last_output_ms(self, attempt: AttemptId, contact: _Contact, ranks: Collection[int] | None) -> int:
        """Return when any of `ranks` (None for all) last wrote log output.

        If the log is unreadable or has disappeared, return the current time, so that the attempt does not time out.
        `contact` remembers which ranks have had output, to tell a deleted log from an empty one.
        """
        unseen_ms = await optional.unseen_activity_ms(self._runtime, attempt, self._now_ms(), ranks)
        asked_at_ms = self._now_ms()
        try:
            logged_ms = await optional.logged_at_ms(self._deps.logs, attempt, ranks)
        except (OSError, FfdError):
            return self._now_ms()
        if self._now_ms() - asked_at_ms > contact.stall_ms:  # The other attempts' logs have yet to catch up too.
            self._log_stall_ended_at_ms = self._now_ms()
        group = tuple(ranks or ())
        if logged_ms:
            contact.printing_ranks.add(group)
            contact.is_log_missing = False
        elif group in contact.printing_ranks:
            if not contact.is_log_missing:
                hint = "restore it or restart the task; until then, `timeout.idle` cannot stop a hang"
                self._deps.log.warning("a running task's log has disappeared", attempt=attempt.label(), hint=hint)
            contact.is_log_missing = True
            return self._now_ms()
        return max(unseen_ms, logged_ms, self._log_stall_ended_at_ms)
