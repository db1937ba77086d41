"""Hold a store's lease so that no daemon can modify the store while a tool such as `ffd store copy` runs."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import anyio

from ffd.daemon.clock import Clock
from ffd.daemon.lease_guard import LeaseRequests
from ffd.errors import Refusal, Unavailable
from ffd.plugins.interfaces import optional
from ffd.plugins.ports import Lease, LeaseInfo, Store

RELEASE_S = 5.0
POLLS_PER_TTL = 10  # acquisition attempts per lease TTL
MAX_WAIT_TTLS = 1.2  # how long to wait, in lease TTLs; a dead holder's lease has expired by then
DEFAULT_TTL_MS = 10_000  # the holder's own TTL decides when its lease expires, and may be the default


class OfflineLease:
    """A store's leader lease, held by a tool such as `ffd store copy` to prevent daemons from writing to the store.

    Call `renew_if_due` regularly and `renew` at the end. Both raise Refusal (conflict) if they find that a daemon has
    taken the lease.
    """

    def __init__(self, store: Store, lease: Lease, clock: Clock, asked_at_ms: float) -> None:
        self.lease = lease
        self._store = store
        self._clock = clock
        self._renewed_at_ms = asked_at_ms

    async def renew_if_due(self) -> None:
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._renewed_at_ms > self.lease.ttl_ms / 3:
            await self.renew()

    async def renew(self) -> None:
        self._renewed_at_ms = now_ms = self._clock.monotonic_ms()
        lease = self.lease
        response = await self._store.hold(lease.owner, "", lease.ttl_ms, int(now_ms), lease.epoch)
        if isinstance(response, LeaseInfo):
            raise _in_use_error(response)
        self.lease = response


@asynccontextmanager
async def hold_offline_lease(store: Store, owner: str, ttl_ms: int, clock: Clock) -> AsyncIterator[OfflineLease]:
    """Hold the store's leader lease for the duration of the block, so that no daemon can write to the store.

    Raises Refusal (conflict) if a daemon holds the lease. On a store shared between machines, a killed daemon still
    holds the lease until it expires. For such a store, wait slightly longer than the lease duration before raising.
    """
    requests = LeaseRequests(store, clock, owner, "", ttl_ms)
    longest_wait_ms = max(ttl_ms, DEFAULT_TTL_MS) * MAX_WAIT_TTLS
    started_ms, now_ms = requests.now_ms(), clock.monotonic_ms()
    while isinstance(response := await requests.hold(), LeaseInfo):
        if not optional.is_shared(store) or requests.now_ms() - started_ms > longest_wait_ms:
            raise _in_use_error(response)
        await clock.sleep_ms(ttl_ms / POLLS_PER_TTL)
        now_ms = clock.monotonic_ms()
    offline_lease = OfflineLease(store, response, clock, now_ms)
    try:
        yield offline_lease
    finally:
        # If the release fails, the lease simply expires.
        with anyio.move_on_after(RELEASE_S, shield=True), suppress(Unavailable, Refusal):
            await store.release(offline_lease.lease)


def _in_use_error(holder: LeaseInfo) -> Refusal:
    where = f" at {holder.told}" if holder.told else ""
    return Refusal(
        f"the store is in use by a running daemon: {holder.owner}{where}",
        code="conflict",
        hint="first stop that daemon and any standbys with `ffd daemon stop`",
    )
