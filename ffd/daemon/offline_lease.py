"""The lease of a store, held by who checks or copies what no daemon may change meanwhile.

Called by `wire`, for `ffd fsck` and `ffd store copy`. Never here: what they do with the store.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import anyio

from ffd.daemon.clock import Clock
from ffd.errors import Refusal, Unavailable
from ffd.plugins import optional
from ffd.plugins.ports import Lease, LeaseInfo, Store

RELEASE_S = 5.0
LOOKS_COUNT = 10  # at a lease, within the time it lasts
PATIENCE = 1.2  # times that: by then a holder that is dead has lost it


class OfflineLease:
    """`keep` is to be called now and then, and at the end; it raises Refusal (conflict) when a daemon leads."""

    def __init__(self, store: Store, lease: Lease, clock: Clock, asked_at_ms: float) -> None:
        self.lease = lease
        self._store = store
        self._clock = clock
        self._kept_at_ms = asked_at_ms

    async def keep(self) -> None:
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._kept_at_ms > self.lease.ttl_ms / 3:
            await self.renew()

    async def renew(self) -> None:
        self._kept_at_ms = now_ms = self._clock.monotonic_ms()
        lease = self.lease
        found = await self._store.hold(lease.owner, "", lease.ttl_ms, int(now_ms), lease.epoch)
        if isinstance(found, LeaseInfo):
            raise _taken(found)
        self.lease = found


@asynccontextmanager
async def alone(store: Store, owner: str, ttl_ms: int, clock: Clock) -> AsyncIterator[OfflineLease]:
    """Refusal (conflict) while a daemon leads. Where daemons of other machines may lead, one that was killed counts as
    one that leads for as long as its lease lasts: this waits for its end."""
    began_ms = now_ms = clock.monotonic_ms()
    while isinstance(found := await store.hold(owner, "", ttl_ms, int(now_ms)), LeaseInfo):
        if not optional.is_shared(store) or now_ms - began_ms > ttl_ms * PATIENCE:
            raise _taken(found)
        await clock.sleep_ms(ttl_ms / LOOKS_COUNT)
        now_ms = clock.monotonic_ms()
    held = OfflineLease(store, found, clock, now_ms)
    try:
        yield held
    finally:
        with anyio.move_on_after(RELEASE_S, shield=True), suppress(Unavailable, Refusal):  # else it runs out by itself
            await store.release(held.lease)


def _taken(found: LeaseInfo) -> Refusal:
    where = f" at {found.told}" if found.told else ""
    return Refusal(
        f"a daemon runs on this state: {found.owner}{where}",
        code="conflict",
        hint="stop it first, and each that stands by: `ffd daemon stop`",
    )
