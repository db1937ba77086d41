"""Watch the shared log directory, so that a hung one appears in the log and in the daemon's status."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from functools import partial

from ffd._daemon.dependencies import Dependencies
from ffd.plugins._logs.files import FileLogs

POLL_MS = 5_000
HUNG_S = 15.0


class LogDirectory:
    """The health of `daemon.logs_dir` during one leader term.

    Attributes:
        problem: What is wrong with the directory, or "".
    """

    def __init__(self, deps: Dependencies) -> None:
        self.problem = ""
        self._deps = deps
        self._probe_error = ""

    def tasks(self) -> list[Callable[[], Awaitable[None]]]:
        """Return the background tasks. There are none without a shared directory."""
        logs = getattr(self._deps.logs, "hot", self._deps.logs)  # With a cold store, the directory is the hot tier.
        if self._deps.settings.daemon.logs_dir and isinstance(logs, FileLogs):
            return [partial(self._probe, logs), partial(self._report, logs)]
        return []

    async def _probe(self, logs: FileLogs) -> None:
        """Access the directory regularly, to detect a hang even while no task writes logs.

        The probe calls `statvfs`, because NFS sends that call to the server instead of answering from its cache.
        """
        while True:
            await self._deps.clock.sleep_ms(POLL_MS)
            try:
                await logs.disk.run(os.statvfs, logs.root)
                self._probe_error = ""
            except OSError as error:
                self._probe_error = f"cannot use daemon.logs_dir: {error.strerror}"

    async def _report(self, logs: FileLogs) -> None:
        while True:
            await self._deps.clock.sleep_ms(POLL_MS)
            problem = self._probe_error
            if logs.disk.longest_wait_s() > HUNG_S:
                problem = "daemon.logs_dir does not respond, so tasks keep running but cannot end"
            if problem and problem != self.problem:
                hint = "check its mount and its file server"
                self._deps.log.warning("the log directory is failing", reason=problem, path=logs.root, hint=hint)
            elif self.problem and not problem:
                self._deps.log.info("the log directory works again")
            self.problem = problem
