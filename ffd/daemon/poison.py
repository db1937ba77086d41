"""Poison message handling: isolate and drop an input that triggers a bug, so that other work continues (invariant R6).

Suppose that a step over the inputs A, B and C raises an exception. The state may be corrupt, so the leader term ends.
The next term reloads the state and processes A, B and C one at a time. If B raises again, it is dropped and its caller
gets an internal error. If B is a report, it is also filtered out whenever the runtime re-sends it.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence

from ffd.core.commands import AnyCommand
from ffd.core.reports import AnyReport
from ffd.daemon.inbox import Entry, resolve_waiter
from ffd.errors import FfdError

DROPPED_COUNT = 1_000  # number of dropped reports to remember; the oldest is evicted first

INTERNAL = FfdError(
    "the request failed because of an internal error; nothing was changed",
    hint="please report this bug and include the details from the daemon's log",
)


class Poison:
    """A record of the inputs that crashed the core, kept across leader terms.

    `suspects` holds the inputs that the next term must process one at a time to find the cause.
    """

    def __init__(self) -> None:
        self.suspects: list[Entry] = []
        self._dropped: dict[Hashable, None] = {}

    def step_failed(self, entries: list[Entry]) -> bool:
        """Record that processing `entries` raised an exception, and return whether the cause was identified.

        A single input must be the cause and is dropped. Multiple inputs are added to `suspects`.
        """
        if len(entries) > 1:
            self.suspects = [*entries, *self.suspects]
            return False
        for entry in entries:
            resolve_waiter(entry.waiter, INTERNAL)
            key = _report_key(entry.given)
            if key is not None:
                self._dropped[key] = None
            if len(self._dropped) > DROPPED_COUNT:
                del self._dropped[next(iter(self._dropped))]
        return True

    def without(self, reports: Sequence[AnyReport]) -> Sequence[AnyReport]:
        """Filter out the reports that were previously dropped because they triggered a bug."""
        if not self._dropped:
            return reports
        return [report for report in reports if _report_key(report) not in self._dropped]

    def close(self, reason: FfdError) -> None:
        """Fail the remaining suspected inputs with `reason` when the daemon shuts down."""
        while self.suspects:
            resolve_waiter(self.suspects.pop().waiter, reason)


def _report_key(message: AnyCommand | AnyReport) -> Hashable | None:
    """Return a key that identifies a report across redeliveries, or None if it has no attempt or timer."""
    if hasattr(message, "attempt"):
        return type(message).__name__, message.attempt, getattr(message, "rank", -1)
    if hasattr(message, "timer"):
        return type(message).__name__, message.timer
    return None
