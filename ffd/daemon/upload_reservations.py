"""Admit a task's upload only if all of it fits, so that no partial upload takes the space of other results.

With 100 GB free, on the disk or in the project's quota:

    A asks for 110 GB    "refused"
    B asks for 60 GB     "granted"
    C asks for 60 GB     "busy" while B uploads, and then "refused"
    D asks for 10 GB     "granted"

A reservation counts in full until it is released, although the free space shrinks meanwhile. That can make another
upload wait, but never refuses it. Reservations are kept only in memory.
`ffd.runner.artifacts.room` is the task's side.
"""

import asyncio
from collections.abc import Callable
from typing import Literal, NamedTuple

from ffd.core.model import AttemptId
from ffd.daemon.project_blobs import StoredProjectBlobs

LIFE_MS = 1_800_000  # a replica that hangs makes others wait for no longer than this

Replica = tuple[AttemptId, int]


class Decision(NamedTuple):
    """The answer to a request for upload space. `free_bytes` is set only if the request is refused."""

    verdict: Literal["granted", "busy", "refused"]
    free_bytes: int = 0


class _Reservation(NamedTuple):
    project: str
    size: int
    at_ms: int


class UploadReservations:
    """The reservations of one leader term. `is_current` tells whether an attempt has not ended yet."""

    def __init__(self, blobs: StoredProjectBlobs, is_current: Callable[[AttemptId], bool]) -> None:
        self._blobs = blobs
        self._is_current = is_current
        self._held: dict[Replica, _Reservation] = {}
        self._deciding = asyncio.Lock()

    async def reserve(self, replica: Replica, project: str, size: int, now_ms: int) -> Decision:
        """Try to reserve `size` bytes for a replica's upload.

        The replica's previous reservation is released first, so that waiting replicas cannot block each other.
        """
        async with self._deciding:
            self.release(replica)
            for holder, held in list(self._held.items()):
                if not self._is_current(holder[0]) or now_ms - held.at_ms >= LIFE_MS:
                    self.release(holder)
            # The sums come first, so that an upload that ends during the measurements counts at least once.
            on_disk = sum(held.size for held in self._held.values())
            in_quota = sum(held.size for held in self._held.values() if held.project == project)
            measured = (
                (await self._blobs.space.free_bytes(), on_disk),
                (await self._blobs.free_quota(project, size), in_quota),
            )
            limits = [(free, reserved) for free, reserved in measured if free is not None]
            if any(size > free for free, _ in limits):
                return Decision("refused", min(free for free, _ in limits))
            if size and any(size + reserved > free for free, reserved in limits):
                return Decision("busy")
            if limits:
                self._held[replica] = _Reservation(project, size, now_ms)
            return Decision("granted")

    def release(self, replica: Replica) -> None:
        self._held.pop(replica, None)
