"""Name the files in which two code snapshots differ, to explain a cache miss or to compare two runs."""

import io
import zipfile
from collections import OrderedDict

import anyio
import anyio.to_thread

from ffd.core.text import some
from ffd.daemon.project_blobs import StoredProjectBlobs
from ffd.errors import FfdError

REMEMBERED_COUNT = 256
SHOWN_FILES_COUNT = 5
DOCUMENTS = ".ffd-workflow/"  # as in `ffd.sdk.snapshots.archive`; these entries are not part of the tree

Versions = dict[str, tuple[int, int, int]]  # path -> checksum, size and mode


class SnapshotChanges:
    """A reader that holds one snapshot in memory at a time. It remembers its answers, because dashboards poll."""

    def __init__(self) -> None:
        self._lock = anyio.Lock()
        self._remembered: OrderedDict[tuple[str, str, str], str] = OrderedDict()

    async def describe(self, blobs: StoredProjectBlobs, project: str, old: str, new: str) -> str:
        """List the differing files, as in `flow.py, test.py (new)`. Return "" if a snapshot cannot be read."""
        key = (project, old, new)
        async with self._lock:
            if key not in self._remembered:
                try:
                    before = await anyio.to_thread.run_sync(file_versions, await blobs.read(project, old))
                    after = await anyio.to_thread.run_sync(file_versions, await blobs.read(project, new))
                except FfdError, OSError, zipfile.BadZipFile:
                    return ""  # The older snapshot is deleted with its runs.
                self._remembered[key] = _differences(before, after)
                if len(self._remembered) > REMEMBERED_COUNT:
                    self._remembered.popitem(last=False)
            return self._remembered[key]


def file_versions(snapshot: bytes) -> Versions:
    """Return each file's checksum, size and mode from the archive's directory, without unpacking anything."""
    with zipfile.ZipFile(io.BytesIO(snapshot)) as archive:
        files = [entry for entry in archive.infolist() if not entry.filename.startswith(DOCUMENTS)]
    return {entry.filename: (entry.CRC, entry.file_size, entry.external_attr) for entry in files}


def differing_paths(before: Versions, after: Versions) -> tuple[list[str], list[str], list[str]]:
    """Return the paths of the changed, the added and the removed files."""
    changed = [path for path in after if path in before and before[path] != after[path]]
    return changed, [path for path in after if path not in before], [path for path in before if path not in after]


def _differences(before: Versions, after: Versions) -> str:
    changed, added, removed = differing_paths(before, after)
    names = (*changed, *(f"{path} (new)" for path in added), *(f"{path} (removed)" for path in removed))
    return some(names, SHOWN_FILES_COUNT)
