"""Lease-based leader election and failover, for high availability.

The daemon stays a standby until it acquires the lease, which it must then renew regularly. Each period of leadership (a
leader term) has an increasing number, its epoch. The store rejects commits with an outdated epoch, so a former leader
cannot write.

If an error ends a term, the daemon reloads the stored state and starts a new term. The daemon exits if several terms in
a row fail right after they start.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import anyio

from ffd.daemon.clock import Backoff
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.error_boundary import run_guarded
from ffd.daemon.leader_term import LeaderTerm
from ffd.daemon.lease_guard import LeaseGuard
from ffd.daemon.poison import Poison
from ffd.errors import Fenced, PluginError, Refusal, Unavailable
from ffd.plugins.ports import Lease, LeaseInfo

STANDBY_MS = 500.0  # longest polling interval of a standby; failover takes at most the lease TTL plus this
MAX_FAILED_TERMS = 3  # the daemon exits after this many consecutive terms fail without making progress
RELEASE_S = 5.0

TermFactory = Callable[[LeaseGuard, Poison], LeaderTerm]


class LeaderElection:
    """The loop that competes with other daemons for the leader lease, and acts as the leader while it holds the lease.

    Args:
        address: This daemon's addresses, one per line. They are published in the lease (see `LeaseInfo`).
        new_term: Creates a leader term.
        stands_by: Called after each failed acquisition, with the current leader or the reason for the failure.
    """

    def __init__(
        self, parts: Dependencies, address: str, new_term: TermFactory, stands_by: Callable[[LeaseInfo | str], None]
    ) -> None:
        self._deps = parts
        self._address = address
        self._new_term = new_term
        self._on_standby = stands_by
        self._ttl_ms = parts.settings.daemon.lease_ttl_ms
        self._backoff = Backoff(parts.entropy, 200.0, 5_000.0)
        self._poison = Poison()
        self._failures = 0

    async def run(self) -> None:
        """Take part in leader election until cancelled, then release the lease if it is held.

        Raises PluginError for a problem that the operator must fix. If leader terms keep failing, raises the last
        error.
        """
        try:
            while True:
                await self._lead_once(await self._acquire())
        finally:
            self._poison.close(Unavailable("the daemon is stopping", hint="try again after it restarts"))

    async def _lead_once(self, guard: LeaseGuard) -> None:
        try:
            failure, has_progressed = await self._run_term(guard)
        except anyio.get_cancelled_exc_class():
            await self._release(guard)  # graceful shutdown only; a simulated crash must not release the lease
            raise
        if isinstance(failure, Fenced):
            self._deps.log.info("stepped down", reason=failure.message)
            return
        await self._release(guard)
        if failure is None:
            return
        if isinstance(failure, PluginError | Refusal):
            raise failure
        if isinstance(failure, Unavailable):
            self._deps.log.warning(
                "stepped down after a temporary error; trying to become the leader again", reason=failure.message
            )
            await self._deps.clock.sleep_ms(self._backoff.next_ms())
            return
        self._failures = 1 if has_progressed else self._failures + 1
        self._deps.log.error(
            "stepped down as leader after an error; reloading the state from the store",
            exc_info=failure,
            failures=self._failures,
        )
        if self._failures >= MAX_FAILED_TERMS and not self._poison.suspects:
            raise failure
        await self._deps.clock.sleep_ms(self._backoff.next_ms())

    # ------------------------------------------------------------------------------------------------------ the lease

    async def _acquire(self) -> LeaseGuard:
        logged_reason = ""
        while True:
            await self._deps.failpoints.reach("lease.acquire")
            requested_at_ms = self._deps.clock.monotonic_ms()
            response, reason = await self._request_lease(requested_at_ms, 0)
            if isinstance(response, Lease):
                self._deps.log.info("leading", epoch=response.epoch)
                return LeaseGuard(response, requested_at_ms, self._deps.clock)
            self._on_standby(response or reason)
            if response is not None:
                reason = f"the leader is {response.owner} at {response.told}"
            if reason != logged_reason:
                self._deps.log.info("standing by", reason=reason)
                logged_reason = reason
            await self._deps.clock.sleep_ms(min(self._ttl_ms / 4, STANDBY_MS))

    async def _request_lease(self, requested_at_ms: float, epoch: int) -> tuple[Lease | LeaseInfo | None, str]:
        """Ask the store to grant or renew the leader lease.

        Returns `(response, "")`. The response is a `Lease` if the request was granted, or a `LeaseInfo` that describes
        the current holder. Returns `(None, reason)` if the store is unavailable or full.
        """
        try:
            store, owner = self._deps.store, self._deps.owner
            return await store.hold(owner, self._address, self._ttl_ms, int(requested_at_ms), epoch), ""
        except Unavailable as error:
            return None, error.message
        except Refusal as error:
            if error.code != "storage_full":
                raise
            return None, "storage full"

    async def _renew(self, guard: LeaseGuard, scope: anyio.CancelScope) -> None:
        """Renew the leader lease three times per lease duration (TTL), and more often after a failed renewal.

        If another daemon holds the lease, or the lease has expired by the local clock, step down by cancelling `scope`.

        The exception is a renewal that fails because the store's disk is full. No other daemon can acquire the lease
        either, so this daemon stays the leader. It does not launch or stop tasks while the lease is expired.
        """
        interval_ms = self._ttl_ms / 3
        while True:
            await self._deps.clock.sleep_ms(interval_ms)
            await self._deps.failpoints.reach("lease.renew")
            requested_at_ms = self._deps.clock.monotonic_ms()
            response, reason = await self._request_lease(requested_at_ms, guard.epoch)
            if isinstance(response, Lease) and response.epoch == guard.epoch:
                guard.renew(requested_at_ms)
                interval_ms = self._ttl_ms / 3
                continue
            interval_ms = self._ttl_ms / 20
            if response is not None or (not guard.is_valid() and reason != "storage full"):
                self._deps.log.error(
                    "lost the lease", epoch=guard.epoch, reason=reason or "another daemon holds the lease"
                )
                scope.cancel()
                return

    async def _release(self, guard: LeaseGuard) -> None:
        """Release the lease so that the next leader does not have to wait for it to expire."""
        with anyio.move_on_after(RELEASE_S, shield=True):
            await self._deps.failpoints.reach("lease.release")
            try:
                await self._deps.store.release(guard.lease)
            except (Unavailable, Refusal) as error:
                self._deps.log.warning(
                    "failed to release the lease; it will expire automatically", reason=error.message
                )

    # ---------------------------------------------------------------------------------------------------- leader term

    async def _run_term(self, guard: LeaseGuard) -> tuple[Exception | None, bool]:
        """Act as the leader until the lease is lost or a component fails.

        Returns `(error, has_progressed)`. `error` is None if the lease was lost. `has_progressed` says whether the
        leader completed enough commits to rule out a crash loop.
        """
        term = self._new_term(guard, self._poison)
        async with anyio.create_task_group() as group:
            renewing = partial(self._renew, guard, group.cancel_scope)
            group.start_soon(run_guarded, "lease", renewing, partial(_on_renewal_failure, term, group.cancel_scope))
            await term.run()
            group.cancel_scope.cancel()
        if term.has_progressed:
            self._backoff.reset()
        return term.failure, term.has_progressed


def _on_renewal_failure(term: LeaderTerm, scope: anyio.CancelScope, name: str, error: Exception) -> None:
    """Step down as the leader because renewing the lease raised an error that retrying cannot fix."""
    term.failure = term.failure or error
    scope.cancel()
