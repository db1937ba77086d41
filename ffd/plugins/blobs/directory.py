"""A blob store that keeps each object in a file, on a local or shared file system.

An object is written to `.incoming/`, synced, and then renamed to its key, so a crash never leaves a partial object.
Every operation runs in a thread, because a shared file system can hang.
"""

import errno
import os
import secrets
import shutil
import stat
import threading
import time
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

import anyio

from ffd.errors import FfdError, PluginError, Refusal
from ffd.host.atomic_file import sync_directory
from ffd.plugins.interfaces.blob_store import BlobInfo, check_key, missing_object
from ffd.plugins.support.file_io import Disk

INCOMING = ".incoming"
RESERVED_BYTES = 256 << 20  # left free, because the database and the logs may be on the same disk
MOVED_PREFIXES = ("archive/", "logs/")  # writing these frees space elsewhere, so they may use most of the reserve
MOVED_RESERVE_DIVISOR = 8
ABANDONED_S = 3_600.0  # an incoming file that has not grown for this long was left by a crash
CLEANUP_S = 5.0  # how long a failed write waits for its incoming file to be removed
LIST_PAGE_COUNT = 1_000


class DirectoryBlobStore:
    """A `BlobStore` in the directory `root`, which is created by the first write."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._disk = Disk(is_shared=True)
        self._next_cleanup_s = 0.0

    async def put(self, key: str, data: bytes | AsyncIterable[bytes]) -> None:
        path, incoming = self._root / check_key(key), self._root / INCOMING / secrets.token_hex(16)
        is_moved, has_failed = key.startswith(MOVED_PREFIXES), threading.Event()
        try:
            if isinstance(data, bytes):
                await self._run(self._write_whole, incoming, path, data, is_moved, has_failed)
                return
            await self._run(self._create, incoming, has_failed)
            async for piece in data:
                await self._run(self._append, incoming, piece, is_moved)
            await self._run(self._publish, incoming, path)
        except BaseException:
            has_failed.set()
            with anyio.move_on_after(CLEANUP_S, shield=True), suppress(FfdError):
                await self._run(incoming.unlink, True)
            raise

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        data = await self._run(_read, self._root / check_key(key), start, end)
        if data is None:
            raise missing_object(key)
        return data

    async def head(self, key: str) -> BlobInfo | None:
        return await self._run(self._stat, check_key(key))

    async def list(self, prefix: str) -> AsyncIterator[BlobInfo]:
        objects = self._walk(check_key(prefix.removesuffix("/")))
        while page := await self._run(lambda: tuple(islice(objects, LIST_PAGE_COUNT))):
            for info in page:
                yield info

    async def delete(self, key: str) -> None:
        await self._run(self._remove, self._root / check_key(key))

    async def presigned_url(self, key: str, life_s: float) -> str:
        return ""

    async def free_bytes(self) -> int | None:
        """Return the space that projects can still use, or None if the file system does not tell."""
        await self._run(_make_directory, self._root)
        free = await self._run(self._free_bytes, False)
        return free and max(0, free)

    async def _run[T](self, work: Callable[..., T], *args: object) -> T:
        try:
            return await self._disk.run(work, *args)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                hint = f"ask the operator to free space in {self._root}, or to change blobs.url"
                raise Refusal("the blob store's disk is full", code="storage_full", hint=hint) from None
            raise PluginError(
                f"cannot use the blob directory {self._root}: {error.strerror}",
                hint="check that it is mounted, and that the daemon's user can write to it",
            ) from None

    # ------------------------------------------------------------------------------------------- blocking operations

    def _write_whole(self, incoming: Path, path: Path, data: bytes, is_moved: bool, failed: threading.Event) -> None:
        self._create(incoming, failed)
        self._append(incoming, data, is_moved)
        if not failed.is_set():
            self._publish(incoming, path)

    def _create(self, incoming: Path, has_failed: threading.Event) -> None:
        _make_directory(incoming.parent)
        if time.monotonic() >= self._next_cleanup_s:
            self._next_cleanup_s = time.monotonic() + ABANDONED_S
            for other in incoming.parent.iterdir():
                with suppress(FileNotFoundError):
                    if time.time() - other.stat().st_mtime > ABANDONED_S:
                        other.unlink()
        incoming.touch(exist_ok=False)
        if has_failed.is_set():  # A cancelled write does not wait for this thread, so its cleanup may have run already.
            incoming.unlink(missing_ok=True)

    def _free_bytes(self, is_moved: bool) -> int | None:
        usage = shutil.disk_usage(self._root)
        if not usage.total:
            return None
        reserved_bytes = min(RESERVED_BYTES, usage.total // 10) // (MOVED_RESERVE_DIVISOR if is_moved else 1)
        return usage.free - reserved_bytes

    def _append(self, incoming: Path, data: bytes, is_moved: bool) -> None:
        """Append `data` to the file `incoming`. Raise OSError if that would leave too little free disk space.

        `is_moved` means that ffd is moving the data here from elsewhere, as with logs and archived workflows. A move
        frees space at its source, so less space has to stay free here.

        The file is reopened on each call, because a cancelled asyncio task could not close it.
        """
        free = self._free_bytes(is_moved)
        if free is not None and len(data) > free:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        with incoming.open("r+b") as file:
            file.seek(0, os.SEEK_END)
            file.write(data)

    def _publish(self, incoming: Path, path: Path) -> None:
        with incoming.open("r+b") as file:
            os.fsync(file)
        while True:
            try:
                _make_directory(path.parent, sync=False)
                os.replace(incoming, path)
                break
            except FileNotFoundError:  # retry if `_remove` has just removed the empty directory
                incoming.stat()
        # Sync all ancestors, because another writer may have created one of them and not synced it yet.
        directory = str(path)
        for _ in range(len(path.parts) - len(self._root.parts)):
            sync_directory(directory := os.path.dirname(directory) or ".")

    def _remove(self, path: Path) -> None:
        with suppress(FileNotFoundError, NotADirectoryError, IsADirectoryError):
            path.unlink()
        with suppress(OSError):  # stop at the first directory that is not empty
            for directory in path.parents[: len(path.relative_to(self._root).parts) - 1]:
                directory.rmdir()

    def _stat(self, key: str) -> BlobInfo | None:
        try:
            status = os.stat(f"{self._root}/{key}")
        except FileNotFoundError, NotADirectoryError:
            return None
        return BlobInfo(key, status.st_size, status.st_mtime_ns // 1_000_000) if stat.S_ISREG(status.st_mode) else None

    def _walk(self, directory: str) -> Iterator[BlobInfo]:
        try:
            names = os.listdir(self._root / directory)
        except FileNotFoundError, NotADirectoryError:
            return
        for name in names:
            if not name.startswith("."):  # such as the files that NFS leaves in place of deleted ones
                info = self._stat(f"{directory}/{name}")
                yield from self._walk(f"{directory}/{name}") if info is None else (info,)


def _read(path: Path, start: int, end: int | None) -> bytes | None:
    try:
        with path.open("rb") as file:
            size = os.fstat(file.fileno()).st_size
            file.seek(start)
            return file.read(max(0, (size if end is None else min(end, size)) - start))
    except FileNotFoundError, NotADirectoryError, IsADirectoryError:
        return None


def _make_directory(path: Path, *, sync: bool = True) -> None:
    """Create a directory and its missing ancestors, accessible only to the daemon's user and group."""
    if not path.is_dir():
        _make_directory(path.parent, sync=sync)
        path.mkdir(mode=0o770, exist_ok=True)
        if sync:
            sync_directory(path.parent)
