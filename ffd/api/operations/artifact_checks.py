"""Refuse the download of an artifact whose files have changed since its task recorded their checksum.

This concerns artifacts without `store: true`, which stay in the run's directory (see `artifact_files`). A route gets an
`ArtifactCheck` from `ArtifactChecks.of`. It calls `entries` to list the files, or `before_read` and then `read`.

A directory has one checksum for all of its files, so the first request reads the whole artifact. The daemon then
remembers each file's `Stamp`, which identifies its version, and reads a file again only if that changes. A request that
is interrupted leaves its progress to the next one.
"""

import hashlib
from collections.abc import Mapping
from typing import Any

import anyio
import anyio.to_thread

from ffd.api.operations.artifact_files import ArtifactFiles, Entry, Stamp
from ffd.portable.artifact_checksums import changed_error, is_unchanged

REMEMBERED_COUNT = 64  # artifacts
REMEMBERED_FILES_COUNT = 200_000
READS_COUNT = 16  # pieces that a thread reads in one call, which must be short because it cannot be cancelled


class _FileChecksum:
    """The checksum of the first `offset` bytes of one version of a file."""

    def __init__(self, stamp: Stamp) -> None:
        self.stamp = stamp
        self.offset = 0
        self.hasher = hashlib.sha256()


class ArtifactCheck:
    """What the daemon has read of the artifact `name`, whose value is `recorded`."""

    def __init__(self, name: str, recorded: Mapping[str, Any]) -> None:
        self._name = name
        self._recorded = recorded
        self._lock = anyio.Lock()
        self._intact: dict[str, Stamp] = {}  # the files' versions at the last check that passed
        self._changed: dict[str, Stamp] | None = None  # their versions at the last check that failed
        self.checksums: dict[str, _FileChecksum] = {}

    async def entries(self, files: ArtifactFiles) -> list[Entry]:
        """List the artifact. Raise `Refusal` (`conflict`) if it has changed."""
        async with self._lock:
            entries = await anyio.to_thread.run_sync(files.entries)
            stamps = await anyio.to_thread.run_sync(_stamps, files, entries)
            if not stamps or stamps != self._intact:
                await self._compare(files, stamps)
                if await anyio.to_thread.run_sync(_stamps, files, entries) != stamps:
                    raise changed_error(self._recorded["uri"], self._name)
                self._intact = stamps
        return entries

    def unchecked_entries(self, files: ArtifactFiles) -> list[Entry]:
        """List the artifact without reading it. Raise `Refusal` if it is known to have changed. This method blocks."""
        entries = files.entries()
        if self._changed is not None and _stamps(files, entries) == self._changed:
            raise changed_error(self._recorded["uri"], self._name)
        return entries

    async def before_read(self, files: ArtifactFiles, relative: str) -> None:
        """Check the whole artifact, unless this version of the file has already passed."""
        if await anyio.to_thread.run_sync(files.stamp, relative) != self._intact.get(relative):
            await self.entries(files)

    def read(self, files: ArtifactFiles, relative: str, offset: int) -> bytes:
        """Return a piece of a file that `before_read` has accepted, or raise `Refusal`. This method blocks."""
        data = files.read(relative, offset)
        if files.stamp(relative) != self._intact.get(relative):
            raise changed_error(self._recorded["uri"], self._name)
        return data

    async def _compare(self, files: ArtifactFiles, stamps: dict[str, Stamp]) -> None:
        checksums: dict[str, str] = {}
        if "sha256" in self._recorded:
            unread = await anyio.to_thread.run_sync(self._keep_unchanged, stamps)
            while unread:
                await anyio.to_thread.run_sync(self._read_more, files, unread, checksums)
        size = sum(stamp.size for stamp in stamps.values())
        if not await anyio.to_thread.run_sync(is_unchanged, self._recorded, checksums, size):
            self._changed = stamps
            raise changed_error(self._recorded["uri"], self._name)

    def _keep_unchanged(self, stamps: dict[str, Stamp]) -> list[str]:
        """Start the checksums of new and changed files from the beginning, and return the paths of all files."""
        kept = {path: known for path, known in self.checksums.items() if known.stamp == stamps.get(path)}
        self.checksums = {path: kept.get(path) or _FileChecksum(stamp) for path, stamp in stamps.items()}
        return list(stamps)

    def _read_more(self, files: ArtifactFiles, unread: list[str], checksums: dict[str, str]) -> None:
        """Read some pieces of the `unread` files, and move each file that is complete to `checksums`."""
        reads_count = 0
        while unread and reads_count < READS_COUNT:
            file = self.checksums[unread[-1]]
            data = b""
            if file.offset < file.stamp.size:
                data = files.read(unread[-1], file.offset)
                reads_count += 1
            file.hasher.update(data)
            file.offset += len(data)
            if not data:
                checksums[unread.pop()] = file.hasher.hexdigest()


def _stamps(files: ArtifactFiles, entries: list[Entry]) -> dict[str, Stamp]:
    return {path: files.stamp(path) for path, kind, _ in entries if kind != "directory"}


class ArtifactChecks:
    """The checks of the artifacts that were requested last."""

    def __init__(self) -> None:
        self._checks: dict[str, ArtifactCheck] = {}  # The most recent comes last.

    def of(self, name: str, recorded: Mapping[str, Any]) -> ArtifactCheck:
        key = repr((name, recorded))
        check = self._checks.pop(key, None) or ArtifactCheck(name, recorded)
        while len(self._checks) >= REMEMBERED_COUNT or self._files_count() > REMEMBERED_FILES_COUNT:
            del self._checks[next(iter(self._checks))]
        self._checks[key] = check
        return check

    def _files_count(self) -> int:
        return sum(len(check.checksums) for check in self._checks.values())
