"""The local runtime's mark (see `plugins._interfaces.marks`), which is the file `runs/mark`."""

from __future__ import annotations

import os
from collections.abc import Sequence

import anyio.to_thread

from ffd.core.model import AttemptId
from ffd.plugins._runtime.local import processes
from ffd.plugins._runtime.local.records import key_of

SIZE_BYTES = 512


class MarkFile:
    """A file that is overwritten in place and never synced, like the records that it stands for.

    A second line names the file's inode and the machine's boot, which change if the file is copied or its disk is
    replaced by a snapshot.
    """

    name = "the run directory"
    interval_ms = 50.0
    is_exclusive = True

    def __init__(self, root: str) -> None:
        self._path = f"{root}/mark"
        self._live = f"{root}/live"
        self._boot_id = processes.boot_id()
        self._may_be_copy = False

    async def read(self, database: str) -> bytes:
        try:
            with open(self._path, "rb") as file:
                mark, _, origin = file.read(SIZE_BYTES).partition(b"\n")
                status = os.fstat(file.fileno())
        except FileNotFoundError:
            return b""
        self._may_be_copy = origin.rstrip() != self._origin(status) or status.st_ctime_ns != status.st_mtime_ns
        return mark

    def _origin(self, status: os.stat_result) -> bytes:
        return f"{status.st_ino} {self._boot_id}".encode().rstrip()

    def may_be_copy(self) -> bool:
        return self._may_be_copy

    async def write(self, database: str, commit: int, mark: bytes) -> None:
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.write(descriptor, b"\n".join((mark, self._origin(os.fstat(descriptor)))).ljust(SIZE_BYTES))
        finally:
            os.close(descriptor)

    async def unsettled(self) -> Sequence[AttemptId]:
        names = await anyio.to_thread.run_sync(os.listdir, self._live)
        return [key[0] for key in map(key_of, names) if key]
