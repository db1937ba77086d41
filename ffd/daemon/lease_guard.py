"""Track when the leader lease expires, so that a former leader never launches or stops tasks.

The store rejects a former leader's writes, because they carry an outdated lease number (epoch). Runtimes make no such
check. The daemon therefore checks the lease's expiry itself, using the local monotonic clock (invariant S13 in
docs/invariants.md).

`leader_election` creates and renews the `LeaseGuard`, and `launcher` checks it before each launch or stop.
"""

from __future__ import annotations

import asyncio

from ffd.daemon.clock import Clock
from ffd.plugins.ports import Lease


class LeaseGuard:
    """This daemon's conservative estimate of when its leader lease expires.

    The lease duration is counted from just before the daemon requested the lease. The daemon therefore treats the lease
    as expired before the store can grant it to another daemon.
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
        """Block while the leader lease is expired. The wait is cancelled if the daemon steps down."""
        while not self.is_valid():
            self._renewed.clear()
            await self._renewed.wait()
