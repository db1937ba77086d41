"""Lease-based leader election and fencing, shared by all stores. Each store supplies the lease row and the lock.

Clocks on different machines are never compared. The leader shows that it is alive by incrementing the renewal counter
or by committing. A standby that sees neither for a full TTL, on its own monotonic clock, may take over with the next
epoch. A premature takeover is safe, because every commit checks the epoch.

Some stores also have a lock that is released when its process dies. A standby can then take over immediately after a
crash.
"""

from __future__ import annotations

from typing import Protocol

import msgspec

from ffd.plugins.ports import Lease, LeaseInfo


class LeaseRow(msgspec.Struct, frozen=True):
    """The stored state of the lease.

    Attributes:
        epoch: The epoch of the current or most recent holder.
        owner: The holder's unique name.
        address: The holder's API addresses.
        renewals: A counter that increases with every acquisition and renewal.
        held: False if the lease is free.
        locked: The holder also acquired the lock, so a free lock proves that the holder has died.
        commit_number: The latest commit number, read from the commits table. A new commit counts as a renewal.
    """

    epoch: int = 0
    owner: str = ""
    address: str = ""
    renewals: int = 0
    held: bool = False
    locked: bool = False
    commit_number: int = 0

    def info(self) -> LeaseInfo:
        return LeaseInfo(self.epoch, self.owner, self.address)


class Claim(msgspec.Struct, frozen=True):
    """A request to acquire or renew the leader lease. The fields are the arguments of `Store.hold`."""

    owner: str
    address: str
    ttl_ms: int
    now_ms: int
    epoch: int

    def lease(self, epoch: int) -> Lease:
        return Lease(epoch, self.owner, self.ttl_ms)


class Lock(Protocol):
    """An exclusive lock that the operating system releases when the holder's process dies."""

    def acquire(self) -> bool:
        """Try to acquire the lock without blocking. Return True on success or if this instance already holds it."""
        ...

    def release(self) -> None:
        """Release the lock if this instance holds it."""
        ...


class Candidate:
    """One store instance's state in the leader election: the epoch that it holds and the lease activity it has seen.

    This class is not thread-safe.
    """

    def __init__(self, lock: Lock) -> None:
        self._lock = lock
        self._epoch = 0  # The epoch that this instance holds, or 0 if it is not the leader.
        self._seen: tuple[int, int, int] = (0, 0, 0)  # The last observed (epoch, renewals, commit number).
        self._seen_at_ms = 0  # When those values were first observed.

    def evaluate_claim(self, row: LeaseRow, claim: Claim) -> LeaseRow | None:
        """Decide whether a request to acquire or renew the leader lease succeeds.

        Return the new lease row to store, or None if another daemon holds the lease. Repeating the call with the same
        row gives the same result, so a store can check once before a transaction and again inside it.
        """
        if row.held and (row.epoch, row.owner) == (claim.epoch, claim.owner):
            return self._row(row, claim, row.epoch)
        lost = self._epoch != row.epoch
        if lost:
            self._lock.release()  # Let the new leader acquire the lock.
        expired = self._observe(row, claim.now_ms) >= claim.ttl_ms
        # The holder stepped down but failed to release the lease.
        abandoned = not claim.epoch and row.owner == claim.owner
        if not row.held or expired or abandoned or (lost and row.locked and self._lock.acquire()):
            return self._row(row, claim, row.epoch + 1)
        return None

    def _row(self, row: LeaseRow, claim: Claim, epoch: int) -> LeaseRow:
        locked = self._lock.acquire()
        return LeaseRow(epoch, claim.owner, claim.address, row.renewals + 1, True, locked, row.commit_number)

    def _observe(self, row: LeaseRow, now_ms: int) -> int:
        """Return for how many milliseconds this instance has seen no new epoch, renewal or commit.

        `row` is the lease state that was just read. It is remembered for comparison in the next call.
        """
        seen = (row.epoch, row.renewals, row.commit_number)
        if self._seen != seen:
            self._seen, self._seen_at_ms = seen, now_ms
        return now_ms - self._seen_at_ms

    def won(self, row: LeaseRow) -> None:
        """Record that this instance holds the lease, once `row` has been written durably."""
        self._epoch = row.epoch

    def missed(self) -> None:
        """Handle a failure to write the lease: release the leader lock, so that another daemon can acquire it.

        If this instance is already the leader and only a renewal failed, it keeps the lock.
        """
        if not self._epoch:
            self._lock.release()

    def resigned(self) -> None:
        """Record that this instance is no longer the leader, and release the lock."""
        self._epoch = 0
        self._lock.release()
