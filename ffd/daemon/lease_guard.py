"""Track lease expiry on the local monotonic clock, so that no effect starts after it (invariant S13).

`leader_election` creates and renews the guard, and `launcher` checks it before each launch or stop.
"""

from __future__ import annotations

import asyncio

from ffd.daemon.clock import Clock
from ffd.plugins.ports import Lease


class LeaseGuard:
    """The local view of when a lease expires.

    The TTL is counted from just before the request was sent, so the lease expires here before it expires in the store.
    """

    def __init__(self, lease: Lease, asked_at_ms: float, clock: Clock) -> None:
        self.lease = lease
        self._clock = clock
        self._expires_at_ms = asked_at_ms + lease.ttl_ms
        self._renewed = asyncio.Event()

    @property
    def epoch(self) -> int:
        return self.lease.epoch

    def is_valid(self) -> bool:
        return self._clock.monotonic_ms() < self._expires_at_ms

    def renew(self, asked_at_ms: float) -> None:
        """Extend the lease after the store has granted a renewal that was requested at `asked_at_ms`."""
        self._expires_at_ms = asked_at_ms + self.lease.ttl_ms
        self._renewed.set()

    async def wait_until_valid(self) -> None:
        """Wait until the lease is valid. If it is never renewed, the leader term ends and cancels the wait."""
        while not self.is_valid():
            self._renewed.clear()
            await self._renewed.wait()
