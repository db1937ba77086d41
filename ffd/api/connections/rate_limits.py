"""Limit the rate of requests per caller, per team and, for failed logins, per source address.

The daemon handles all requests in one thread, so a team that keeps it busy delays everyone. While only one team sends
requests, that team may use the whole daemon. While several do, the requests of each team are spaced out. With
`limits.team_requests_count = 500`, a team that sends 600 requests at once gets 10 through immediately. The others
queue inside the daemon, so clients see only a slower response. Each leaves the queue 2 ms after the one before, which
prevents a burst after the daemon was busy. If a team below its rate has just sent a request, the queue also pauses for
that request to finish.
"""

import math
import time
from collections import OrderedDict
from collections.abc import Callable

import anyio

from ffd.errors import FfdError, Refusal, Unavailable
from ffd.host.config.limits import Limits

# A team that was idle may send this many seconds' worth of requests at once. Keep it small: a slow daemon never reaches
# the rate limit, so only the size of their bursts shows which team is flooding it.
TEAM_BURST_S = 0.02
TEAM_ACTIVE_S = 10.0  # how long after its last request a team counts as using the daemon
PRIORITY_S = 0.006  # how long queued requests pause for a request of a team that is below its rate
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


class _TeamQueue:
    """The requests of one team that are waiting for their turn."""

    def __init__(self) -> None:
        self.lock = anyio.Lock(fast_acquire=True)
        self.cost = 0.0


class RateLimits:
    """The rate limits of one server. `on_delayed` is called with the team of each request that has to queue."""

    def __init__(
        self,
        limits: Limits,
        now_s: Callable[[], float] = time.monotonic,
        on_delayed: Callable[[str], None] = lambda team: None,
    ) -> None:
        self._on_delayed = on_delayed
        self._limits = limits
        self._now_s = now_s
        self._callers = TokenBuckets(limits.caller_requests_count, limits.caller_requests_count, now_s)
        self._teams = TokenBuckets(limits.team_requests_count, limits.team_requests_count * TEAM_BURST_S, now_s)
        self._failures = TokenBuckets(limits.failed_logins_count / 60, limits.failed_logins_count, now_s)
        self._queues: dict[str, _TeamQueue] = {}
        self._priority_until_s = -math.inf
        self._last_team = ""  # of the latest request; the two times are that request's, and any other team's latest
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
        if team not in self._queues and not self._teams.take(team, cost=cost):
            self._priority_until_s = now_s + PRIORITY_S
            return
        interval_s = 1 / self._limits.team_requests_count
        queue = self._queues.setdefault(team, _TeamQueue())
        wait_s = queue.cost * interval_s
        if wait_s < max_wait_s:
            self._on_delayed(team)
            queue.cost += cost
            try:
                with anyio.move_on_after(max_wait_s):
                    async with queue.lock:
                        await anyio.sleep(max(cost * interval_s, self._teams.take(team, math.inf, cost)))
                        if (pause_s := self._priority_until_s - self._now_s()) > 0:
                            await anyio.sleep(pause_s)
                        return
            finally:
                queue.cost -= cost
                if not queue.cost:
                    del self._queues[team]
        raise self._too_fast("your team", "team_requests_count", wait_s)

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
