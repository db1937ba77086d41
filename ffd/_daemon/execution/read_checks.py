"""Compare the files that a cached result's task read with their present versions (see `core._cache.reads`).

The paths come from a task that ran as the daemon's user, so the daemon reads nothing that the task could not. Even so,
it opens only regular files of limited size, and reveals only whether they have changed.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import PurePath

import anyio
import anyio.to_thread
from msgspec.structs import replace

from ffd._host.file_changes.sources import Disk, Snapshot, Verdict, compare
from ffd._host.file_changes.versions import FileVersion, Version, decode_version
from ffd.core.effects import _ReadsCheck
from ffd.core.reports import _ChangedReads
from ffd.errors import FfdError

TIMEOUT_S = 10.0  # for each file
PARENTS_COUNT = 6  # how many levels of a submit directory may be the root of its checkout
HUNG_THREADS_COUNT = 8  # With so many, no file is checked until one of them returns.

Read = tuple[str, Version]  # name and recorded version
Verdicts = dict[Read, Verdict]  # A file that could not be checked is absent.


class ReadChecker:
    """The comparisons of one leader term. `read_blob(project, digest)` returns a code snapshot."""

    def __init__(self, read_blob: Callable[[str, str], Awaitable[bytes]]) -> None:
        self._read_blob = read_blob
        self._hung: list[_DiskScan] = []

    async def changes(
        self, check: _ReadsCheck, outputs: Mapping[str, list[str]] | None = None
    ) -> dict[int, _ChangedReads]:
        """Return the findings for each item that has any. A file that many items read is examined once.

        `outputs` has, by directory, the paths that later tasks have added (see `later_outputs`).
        """
        decode = cache(decode_version)
        items = {
            item: {name: version for name, text in texts.items() if (version := decode(name, text))}
            for item, texts in check.items.items()
        }
        for item, other_dir in check.other_dirs.items():
            items[item] = _counterparts(items[item], other_dir, check.base_dir) | items[item]
        reads = list({read: None for versions in items.values() for read in versions.items()})
        on_disk = [read for read in reads if (check.base_dir and not check.code) or read[0].startswith("/")]
        verdicts = await self._scan_disk(check.base_dir, on_disk)
        for name, version in on_disk:
            added = (outputs or {}).get(name.rstrip("/"))
            if added and verdicts.get((name, version)) == "changed" and not isinstance(version, FileVersion):
                without = (name, replace(version, ignored=(*version.ignored, *added)))
                verdicts[name, version] = (await self._scan_disk(check.base_dir, [without])).get(without, "changed")
        relative = [read for read in reads if not read[0].startswith("/")]
        if check.code and relative:
            with suppress(FfdError, OSError):
                snapshot = await self._read_blob(check.project, check.code)
                verdicts |= await anyio.to_thread.run_sync(_scan_snapshot, snapshot, relative)

        found = {}
        for item, versions in items.items():
            by_name = {read[0]: verdicts.get(read) for read in versions.items()}
            changed = tuple(name for name, verdict in by_name.items() if verdict in ("changed", "gone"))
            unchecked = tuple(name for name in by_name | check.items[item] if not by_name.get(name))
            if changed or unchecked:
                found[item] = _ChangedReads(
                    changed, unchecked, tuple(name for name in changed if by_name[name] == "gone")
                )
        return found

    async def _scan_disk(self, base_dir: str, reads: list[Read]) -> Verdicts:
        """Compare files until one takes too long. Later scans avoid its directory for as long as it hangs."""
        self._hung = [scan for scan in self._hung if scan.is_alive()]
        if not reads or len(self._hung) >= HUNG_THREADS_COUNT:
            return {}
        scan = _DiskScan(base_dir, reads, avoided={os.path.dirname(scan.path) for scan in self._hung})
        scan.start()
        try:
            while not scan.done.is_set():
                finished_count = scan.finished_count
                with anyio.move_on_after(TIMEOUT_S):
                    await scan.done.wait()
                if scan.finished_count == finished_count and not scan.done.is_set():
                    self._hung.append(scan)
                    break
        finally:
            scan.is_abandoned = True
        return scan.verdicts.copy()


class _DiskScan(threading.Thread):
    """A thread outside any pool, so that a hung mount delays neither other I/O nor the daemon's exit."""

    def __init__(self, base_dir: str, reads: list[Read], avoided: set[str]) -> None:
        super().__init__(name="ffd-read-check", daemon=True)
        self._base_dir = base_dir
        self._reads = reads
        self._avoided = avoided
        self._loop = asyncio.get_running_loop()
        self.verdicts: Verdicts = {}
        self.path = ""  # the one that is being examined
        self.finished_count = 0
        self.is_abandoned = False
        self.done = asyncio.Event()

    def run(self) -> None:
        for name, version in self._reads:
            if self.is_abandoned:
                return
            self.path = os.path.join(self._base_dir, name)
            if os.path.dirname(self.path) not in self._avoided:
                with suppress(OSError, ValueError):
                    self.verdicts[name, version] = compare(Disk(self._base_dir), name, version)
            self.finished_count += 1
        with suppress(RuntimeError):  # The loop may have closed.
            self._loop.call_soon_threadsafe(self.done.set)


def _counterparts(reads: dict[str, Version], other_dir: str, base_dir: str) -> dict[str, Version]:
    """Return the paths that the absolute `reads` of a run from `other_dir` would have in the checkout of `base_dir`.

    If a run from /a/flows read /a/src/model.py, one from /b/flows may read /b/src/model.py instead. Its environment
    decides that, so both files are compared. A counterpart that does not exist is no change.
    """
    found = {}
    roots = _matching_roots(other_dir, base_dir)
    for name, version in reads.items():
        root = next((root for root in roots if name.startswith(root)), "")
        for match in roots.get(root, ()):
            found[match + name.removeprefix(root)] = replace(version, is_optional=True)
    return found


@lru_cache(maxsize=16)
def _matching_roots(other_dir: str, base_dir: str) -> dict[str, list[str]]:
    """Map `other_dir` and its parents, nearest first, to the directories that may have their role for `base_dir`."""
    theirs, ours = (
        [f"{parent}/" for parent in PurePath(directory, "_").parents[:-1][:PARENTS_COUNT]]
        for directory in (other_dir, base_dir)
    )
    only_ours = [root for root in ours if root not in theirs]
    roots = {}
    for level, root in enumerate(theirs):
        roots[root] = ours[level : level + 1]
        if root not in ours:  # The two runs may have been submitted from different levels of their checkouts.
            roots[root] += only_ours
    return roots


def open_snapshot(content: bytes) -> Snapshot:
    from ffd.sdk._code.archive import Archive  # imported lazily because most daemons never need it

    archive = Archive(content)  # It is in memory, so it need not be closed.
    return Snapshot(archive.paths, archive.read)


def _scan_snapshot(content: bytes, reads: list[Read]) -> Verdicts:
    snapshot = open_snapshot(content)
    return {read: compare(snapshot, *read) for read in reads}
