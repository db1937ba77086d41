"""Keep one copy of each read-only input on a machine, which the tasks of a project share (see `shared_inputs`).

The locks and the eviction are those of `python_env.env_store`. KEY is a digest that identifies the input's content.

    PROJECT/KEY-0/content      the file or directory to which tasks get links (see `private_tree`)
    PROJECT/KEY-0/signature    a digest of its files' metadata, taken right after the download
    PROJECT/KEY-1/             a new download, because KEY-0 has changed and a task still uses it

Reading the content again would cost as much as a copy, so changes are found by the metadata. A later task gets an entry
only if the files' modes are also the same. Their ctimes are ignored, because each task's hard links change them.
"""

from __future__ import annotations

import glob
import hashlib
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ffd.runner.python_env.env_store import EnvStore

BACKDATE_NS = 2 * 10**9  # makes an immediate write visible on a file system with coarse timestamps


class Entry(NamedTuple):
    """An input in the store, as it was at one moment."""

    content: str  # the path of the file or directory
    files: dict[str, tuple[int, int]]  # path below `content`, such as "/a" or "" -> (size, mtime)
    signature: str

    @classmethod
    def scan(cls, content: str) -> Entry:
        files = {}
        hasher = hashlib.sha256()
        for path, status in _walk(content):
            name = path[len(content) :]
            size, modified_ns, mode = status.st_size, status.st_mtime_ns, status.st_mode
            if stat.S_ISDIR(status.st_mode):  # Only the names in a directory matter.
                size = modified_ns = mode = 0
            files[name] = (size, modified_ns)
            hasher.update(b"%b\0%d %d %d\0" % (os.fsencode(name), size, modified_ns, mode))
        return cls(content, files, hasher.hexdigest())

    def changed_file(self) -> str | None:
        """Return the name of a file that has been added, changed or deleted since this object was created, or None.

        The name is "" if the input is a single file that has changed, or if the input cannot be read.
        """
        try:
            current = Entry.scan(self.content).files
        except OSError:
            return ""
        return min((name for name, _ in current.items() ^ self.files.items()), default=None)


class InputStore(EnvStore):
    """The inputs of all projects in `root`, which share one size limit."""

    def provide(self, project: str, key: str, fetch: Callable[[str], None], on_wait: Callable[[], None]) -> Entry:
        """Return the stored input `key` of a project, unmodified and safe from eviction until this process exits.

        `on_wait` is called if another task is downloading the same input.

        `fetch` downloads the input to a path if there is no such entry.
        """
        fetched: list[Entry] = []

        def build(directory: str, build_lock: int) -> None:
            self.evict()  # An entry above the limit, or a cut download, must not take this one's space.
            os.mkdir(directory)
            content = f"{directory}/content"
            fetch(content)
            _protect(content)
            fetched.append(Entry.scan(content))
            Path(directory, "signature").write_text(fetched[0].signature, encoding="ascii")

        os.makedirs(self._root, mode=0o700, exist_ok=True)
        os.makedirs(f"{self._root}/{project}", mode=0o700, exist_ok=True)
        generation = 0
        while True:
            directory = self.use(f"{project}/{key}-{generation}", build, on_wait)
            if fetched:
                return fetched[0]
            with suppress(OSError):
                entry = Entry.scan(f"{directory}/content")
                if Path(directory, "signature").read_bytes() == entry.signature.encode():
                    return entry
            if not self._discard(directory):
                generation += 1

    def _is_usable(self, path: str) -> bool:
        os.close(os.open(os.path.dirname(path), os.O_RDONLY))  # NFS then notices what another node has created.
        return True

    def _entry_paths(self) -> list[str]:
        return [path.removesuffix(".use") for path in glob.glob(f"{glob.escape(self._root)}/*/*.use")]


def _walk(root: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the paths of a tree in a fixed order. Leave out the bytecode that Python writes when it imports from it."""
    pending = [root]
    while pending:
        path = pending.pop()
        status = os.lstat(path)
        yield path, status
        if stat.S_ISDIR(status.st_mode):
            pending += [f"{path}/{name}" for name in sorted(os.listdir(path)) if name != "__pycache__"]


def _protect(content: str) -> None:
    """Make the files read-only. Directories stay writable, so that `rm -rf` can delete the store and copies of it."""
    for path, status in _walk(content):
        if stat.S_ISREG(status.st_mode):
            os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns - BACKDATE_NS))
            os.chmod(path, status.st_mode & 0o555)
