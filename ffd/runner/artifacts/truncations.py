"""Find out which files a program empties, so that a retry's `>` can be told from `>>`.

`leftovers` needs this: a file that the retry has emptied no longer holds anything from the failed attempt.

Neither a file's metadata nor its content shows the difference: "1 2" may become "1 2 3" either way. But when Linux
truncates a file, it also discards the private copies of its pages. This module therefore maps the first page of each
file privately and writes a random marker there, which does not change the file. If the marker is gone later, so is all
of the file's earlier content.

Only local file systems are watched, because on NFS a mapped file keeps `rm -r` from deleting its directory.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import sys
import threading
import time
from collections.abc import Iterable
from contextlib import suppress

MAX_FILES_COUNT = 10_000  # Each takes one page of memory.
POLL_S = 1.0
# The `f_type` of ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs.
LOCAL_FILE_SYSTEMS = (0xEF53, 0x58465342, 0x9123683E, 0x2FC12FC1, 0xF2F52010, 0x01021994, 0x794C7630)
STATFS_BYTES = 256


class Truncations:
    """Watches files from its creation until `finish`. A file that cannot be watched counts as not emptied."""

    def __init__(self, paths: Iterable[str]) -> None:
        self._libc = ctypes.CDLL(None)  # The `mmap` module would keep a descriptor open for each file.
        self._libc.mmap.restype = ctypes.c_ssize_t
        self._marker = os.urandom(16)
        self._pages: dict[str, tuple[int, int]] = {}  # path -> its inode, and the address of its first page
        self._empty: dict[str, os.stat_result] = {}
        self._lock = threading.Lock()
        for path in list(paths)[:MAX_FILES_COUNT] if sys.platform == "linux" else ():
            with suppress(OSError):
                self._map(path)
        threading.Thread(target=self._release_deleted, daemon=True).start()

    def finish(self) -> set[str]:
        """Return the paths of the files that have been written and have none of their earlier content."""
        emptied = set()
        with self._lock:
            for path, (inode, address) in self._pages.items():
                with suppress(OSError):
                    if os.stat(path).st_ino == inode and not self._has_marker(address):
                        emptied.add(path)
                self._unmap(address)
            self._pages.clear()
        for path, before in self._empty.items():
            with suppress(OSError):
                emptied.update([path] if os.stat(path).st_mtime_ns != before.st_mtime_ns else [])
        return emptied

    def _map(self, path: str) -> None:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            status, system = os.fstat(fd), ctypes.create_string_buffer(STATFS_BYTES)
            if not status.st_size:
                self._empty[path] = status
            elif not self._libc.fstatfs(fd, system) and ctypes.c_uint.from_buffer(system).value in LOCAL_FILE_SYSTEMS:
                access, size = mmap.PROT_READ | mmap.PROT_WRITE, ctypes.c_size_t(mmap.PAGESIZE)
                address = self._libc.mmap(None, size, access, mmap.MAP_PRIVATE, fd, ctypes.c_long(0))
                if address != -1 and self._copy(address, self._marker, len(self._marker)):
                    self._pages[path] = (status.st_ino, address)
        finally:
            os.close(fd)

    def _has_marker(self, address: int) -> bool:
        found = ctypes.create_string_buffer(len(self._marker))
        return self._copy(ctypes.addressof(found), ctypes.c_void_p(address), len(found)) and found.raw == self._marker

    def _copy(self, address: int, source: bytes | ctypes.c_void_p, size: int) -> bool:
        """Copy memory through a pipe. For a page beyond the end of its file, that fails instead of raising SIGBUS."""
        reader, writer = os.pipe()
        try:
            count = ctypes.c_size_t(size)
            is_sent = self._libc.write(writer, source, count) == size
            return bool(is_sent and self._libc.read(reader, ctypes.c_void_p(address), count) == size)
        finally:
            os.close(reader)
            os.close(writer)

    def _unmap(self, address: int) -> None:
        self._libc.munmap(ctypes.c_void_p(address), ctypes.c_size_t(mmap.PAGESIZE))

    def _release_deleted(self) -> None:
        """Stop watching the files that the program deletes or replaces, so that their space is freed."""
        while self._pages:
            time.sleep(POLL_S * (1 + len(self._pages) / 1000))
            with self._lock:
                for path, (inode, address) in list(self._pages.items()):
                    if _inode(path) != inode:
                        self._unmap(address)
                        del self._pages[path]


def _inode(path: str) -> int:
    try:
        return os.stat(path).st_ino
    except OSError:
        return -1
