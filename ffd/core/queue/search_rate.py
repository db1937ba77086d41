"""Limit how often the scheduler searches for tasks to preempt, which is expensive (see `scheduler.preemption_budget`).

The scheduler asks `allows` before a search and then calls `charge`. It can `refund` a search that led to a preemption.
"""

from typing import Final

SEARCH_INTERVAL_MS: Final = 250
BURST_COUNT: Final = 32
BACKLOG_INTERVAL_MS: Final = 2_000


class SearchRate:
    """A token bucket that holds `BURST_COUNT` searches and gains one every `SEARCH_INTERVAL_MS`.

    While the daemon has a backlog, searches are also `BACKLOG_INTERVAL_MS` apart, even successful ones. The queued
    reports may well free the resources, so a search is then likely to waste both CPU time and its victims' work.

    The limit runs on the timestamps of the core's steps, so the same inputs always lead to the same searches.
    """

    def __init__(self) -> None:
        self._full_at_ms = 0  # when the bucket will be full again
        self._searched_at_ms = -BACKLOG_INTERVAL_MS

    def allows(self, now_ms: int, *, has_backlog: bool = False) -> bool:
        if has_backlog and now_ms < self._searched_at_ms + BACKLOG_INTERVAL_MS:
            return False
        return self._full_at_ms - now_ms <= (BURST_COUNT - 1) * SEARCH_INTERVAL_MS

    def charge(self, now_ms: int) -> None:
        self._full_at_ms = max(self._full_at_ms, now_ms) + SEARCH_INTERVAL_MS
        self._searched_at_ms = now_ms

    def refund(self) -> None:
        self._full_at_ms -= SEARCH_INTERVAL_MS

    def refill(self) -> None:
        self._full_at_ms, self._searched_at_ms = 0, -BACKLOG_INTERVAL_MS
