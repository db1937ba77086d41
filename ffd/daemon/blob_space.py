"""Watch the free space of the blob store, so that a full one appears in the log and in the daemon's status."""

import asyncio
from contextlib import suppress

from ffd.daemon.dependencies import Dependencies
from ffd.errors import FfdError
from ffd.plugins.blobs.directory import DirectoryBlobStore

POLL_MS = 5_000
REPORT_MS = 3_600_000  # how long a refused upload is reported, unless space is freed for it
MIN_FREE_BYTES = 8 << 20  # a disk without space for one chunk is reported for longer


class BlobSpace:
    """The free space of the blob store during one leader term.

    Attributes:
        problem: A description of the latest upload that did not fit, or "" if there is no problem.
    """

    def __init__(self, deps: Dependencies) -> None:
        self.problem = ""
        self._deps = deps
        self._needed_bytes = 0
        self._refused_at_ms = 0
        self._is_full = asyncio.Event()

    async def free_bytes(self) -> int | None:
        """Return the space that is left for uploads, or None if it is unknown, as for a bucket."""
        if isinstance(self._deps.blobs, DirectoryBlobStore):
            return await self._deps.blobs.free_bytes()
        return None

    def note_full(self, project: str, size: int) -> None:
        """Set `problem` because an upload of `size` bytes did not fit. Log a warning unless it was already set."""
        if not self.problem:
            hint = "free space for it, or change blobs.url"
            self._deps.log.warning("the blob store is full", project=project, needed_bytes=size, hint=hint)
        self.problem = f"no space for an upload of {size:,} bytes"  # Every user can read this, so it names no project.
        self._needed_bytes = size
        self._refused_at_ms = self._deps.clock.wall_ms()
        self._is_full.set()

    async def run(self) -> None:
        """After an upload did not fit, poll the free space until `problem` can be cleared. Repeat until cancelled."""
        while await self._is_full.wait():
            await self._deps.clock.sleep_ms(POLL_MS)
            with suppress(FfdError):
                if self._has_passed(await self.free_bytes()):
                    self.problem = ""
                    self._is_full.clear()
                    self._deps.log.info("the blob store is no longer reported as full")

    def _has_passed(self, free_bytes: int | None) -> bool:
        is_old = self._deps.clock.wall_ms() - self._refused_at_ms >= REPORT_MS
        if free_bytes is None:
            return is_old
        return free_bytes >= MIN_FREE_BYTES and (is_old or free_bytes >= self._needed_bytes)
