"""Limit the rate of requests per caller, per team and, for failed logins, per source address.

The daemon handles all requests in one thread, so a team that keeps it busy delays everyone. While only one team sends
requests, that team may use the whole daemon. While several do, the requests of each team are spaced out. With
`limits.team_requests_count = 500`, a team that sends 600 requests at once gets 100 through immediately, and then one
every 2 ms. The requests wait inside the daemon, so clients see only a slower response.
"""

from __future__ import annotations

import math
import time
from collections import OrderedDict
from collections.abc import Callable

import anyio

from ffd.errors import FfdError, Refusal, Unavailable
from ffd.limits import Limits

TEAM_BURST_S = 0.2  # a team that was idle may send this many seconds' worth of requests at once
TEAM_ACTIVE_S = 10.0  # how long after its last request a team counts as using the daemon
MAX_WAIT_S = 10.0  # a request that would wait longer for its team's turn is rejected instead
FAILED_LOGIN_DELAY_S = 0.25  # slows down a client that ignores Retry-After
KEYS_COUNT = 50_000  # callers or addresses tracked by one limit; the least recently charged is forgotten


class TokenBuckets:
    """One token bucket per key, each stored as the time at which it will be full again."""

    def __init__(self, per_s: float, burst: float, now_s: Callable[[], float] = time.monotonic) -> None:
        self._interval_s = 1 / per_s
        self._burst_s = max(1, burst) / per_s
        self._now_s = now_s
        self._full_at_s: OrderedDict[str, float] = OrderedDict()

    def take(self, key: str, max_wait_s: float = 0.0, cost: float = 1.0) -> float:
        """Return the seconds until `cost` tokens are available, and reserve them unless that exceeds `max_wait_s`."""
        now_s, buckets = self._now_s(), self._full_at_s
        debt_s = max(0.0, buckets.get(key, now_s) - now_s) + cost * self._interval_s
        wait_s = max(0.0, round(debt_s - self._burst_s, 6))
        if wait_s <= max_wait_s:
            buckets[key] = now_s + debt_s
            buckets.move_to_end(key)
            if len(buckets) > KEYS_COUNT or next(iter(buckets.values())) < now_s:
                buckets.popitem(last=False)
        return wait_s


class RateLimits:
    """The rate limits of one server."""

    def __init__(self, limits: Limits, now_s: Callable[[], float] = time.monotonic) -> None:
        self._limits = limits
        self._now_s = now_s
        self._callers = TokenBuckets(limits.caller_requests_count, limits.caller_requests_count, now_s)
        self._teams = TokenBuckets(limits.team_requests_count, limits.team_requests_count * TEAM_BURST_S, now_s)
        self._failures = TokenBuckets(limits.failed_logins_count / 60, limits.failed_logins_count, now_s)
        self._last_team = ""
        self._last_request_s = self._other_team_request_s = -math.inf

    def check_caller(self, name: str) -> None:
        """Count a request, or raise `Unavailable` with the time to wait if its caller sends too many."""
        if wait_s := self._callers.take(name):
            raise self._too_fast(name, "caller_requests_count", wait_s)

    async def wait_for_turn(self, team: str, *, cost: float = 1.0, max_wait_s: float = MAX_WAIT_S) -> None:
        """Delay a request if its team is sending many while another team also uses the daemon."""
        now_s = self._now_s()
        if team != self._last_team:
            self._last_team, self._other_team_request_s = team, self._last_request_s
        self._last_request_s = now_s
        if now_s - self._other_team_request_s > TEAM_ACTIVE_S:
            return
        wait_s = self._teams.take(team, max_wait_s, cost)
        if wait_s > max_wait_s:
            raise self._too_fast("your team", "team_requests_count", wait_s)
        if wait_s:
            await anyio.sleep(wait_s)

    async def failed_login(self, source: str, refusal: Refusal) -> Refusal:
        """Count a failed authentication, and return the error to raise.

        Credentials are always verified first, so valid ones work even from an address that is over the limit, such as a
        shared proxy. The error keeps its code, so that a client with an expired token still refreshes it.
        """
        wait_s = self._failures.take(source)
        if not wait_s:
            return refusal
        await anyio.sleep(FAILED_LOGIN_DELAY_S)
        limit = f"limits.failed_logins_count ({self._limits.failed_logins_count:,} per minute)"
        message = f"{refusal.message}; the failed logins from {source} also exceed {limit}"
        limited = Refusal(message, code=refusal.code, field="limits.failed_logins_count", hint=refusal.hint)
        limited.retry_after_ms = math.ceil(wait_s * 1000)
        return limited

    def _too_fast(self, who: str, name: str, wait_s: float) -> FfdError:
        """Build a rate limit error. Its code is `unavailable`, which the clients of every release retry."""
        message = f"the requests of {who} exceed limits.{name} ({getattr(self._limits, name):,} per second)"
        error = Unavailable(message, field=f"limits.{name}", hint="send fewer requests, or try again in a moment")
        error.retry_after_ms = math.ceil(wait_s * 1000)
        return error
