"""Watch the log directory, so that a full or hung one appears in the log and in the daemon's status."""

import os
import tempfile
from collections.abc import Awaitable, Callable
from functools import partial

import anyio.to_thread

from ffd.daemon.dependencies import Dependencies
from ffd.plugins.logs.files import FileLogs

POLL_MS = 5_000
HUNG_S = 15.0
PROBE_BYTES = 1 << 20  # A full disk has recovered once this much can be written.


class LogDirectory:
    """The health of the log directory during one leader term.

    Attributes:
        problem: What is wrong with the directory, or "".
    """

    def __init__(self, deps: Dependencies) -> None:
        self.problem = ""
        self._deps = deps
        self._is_shared = bool(deps.settings.daemon.logs_dir)
        self._probe_error = ""
        self._is_hung = False

    def tasks(self) -> list[Callable[[], Awaitable[None]]]:
        """Return the background tasks. There are none for a log store without files."""
        logs = getattr(self._deps.logs, "hot", self._deps.logs)  # With a cold store, the directory is the hot tier.
        if not isinstance(logs, FileLogs):
            return []
        if self._is_shared:
            return [partial(self._probe, logs), partial(self._detect_hang, logs)]
        return [partial(self._probe, logs)]

    async def _probe(self, logs: FileLogs) -> None:
        """Check a shared directory regularly, and the state directory from a failed write until it has recovered."""
        while True:
            if self._is_shared or self._probe_error:
                await self._deps.clock.sleep_ms(POLL_MS)
            else:
                await logs.write_failed.wait()
            self._probe_error = await self._find_error(logs)
            self._report(logs)

    async def _find_error(self, logs: FileLogs) -> str:
        """Return why logs cannot be stored, or "". This works even while no task writes logs."""
        if logs.write_failed.is_set():
            logs.write_failed.clear()
            return _write_problem(logs.write_error)
        needs_test = bool(self._probe_error)  # The free space does not show whether a quota is still exceeded.
        if self._is_shared:
            try:
                space = await logs.disk.run(os.statvfs, logs.root)  # NFS never answers this call from its cache.
            except OSError as error:
                return f"cannot use daemon.logs_dir: {error.strerror}"
            needs_test |= space.f_blocks > 0 and space.f_bavail == 0
        if needs_test:
            try:
                await anyio.to_thread.run_sync(_write_test_file, logs.root, abandon_on_cancel=True)
            except OSError as error:
                return _write_problem(error.strerror or str(error))
        return ""

    async def _detect_hang(self, logs: FileLogs) -> None:
        while True:
            await self._deps.clock.sleep_ms(POLL_MS)
            self._is_hung = logs.disk.longest_wait_s() > HUNG_S
            self._report(logs)

    def _report(self, logs: FileLogs) -> None:
        problem = self._probe_error
        if self._is_hung:
            problem = "daemon.logs_dir does not respond, so tasks keep running but cannot end"
        if problem and problem != self.problem:
            hint = "check its free space, its mount and its file server"
            self._deps.log.warning("the log directory is failing", reason=problem, path=logs.root, hint=hint)
        elif self.problem and not problem:
            self._deps.log.info("the log directory works again")
        self.problem = problem


def _write_problem(reason: str) -> str:
    return f"cannot write logs ({reason}), so tasks may lose output; check the free space and quota"


def _write_test_file(directory: str) -> None:
    os.makedirs(directory, mode=0o700, exist_ok=True)
    with tempfile.TemporaryFile(dir=directory, prefix=".probe") as file:
        file.write(bytes(PROBE_BYTES))
        file.flush()
        os.fsync(file.fileno())
