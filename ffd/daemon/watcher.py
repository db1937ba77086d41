"""The watcher: runtime -> inbox. Level-triggered and at-least-once; a full inbox makes it and the runtime wait.

Never here: what is stale or duplicated (`core.handlers.report_handlers`).
"""

from __future__ import annotations

from msgspec.structs import replace

from ffd.core.reports import AnyReport, ReplicaExited
from ffd.daemon.clock import Backoff
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.ephemeral import Ephemeral
from ffd.daemon.inbox import Inbox
from ffd.daemon.poison import Poison
from ffd.errors import Unavailable
from ffd.plugins.ports import Runtime


class Watcher:
    """Of one reign; the one consumer of `runtime.watch`. To an exit it adds what the attempt reported last: it is kept
    with its end."""

    def __init__(
        self, parts: Dependencies, runtime: Runtime, inbox: Inbox, poison: Poison, ephemeral: Ephemeral
    ) -> None:
        self._parts = parts
        self._runtime = runtime
        self._inbox = inbox
        self._poison = poison
        self._ephemeral = ephemeral
        self._backoff = Backoff(parts.entropy, 100.0, 10_000.0)

    async def run(self) -> None:
        """Until cancelled. A runtime that is away is watched again; it then starts with what it has."""
        while True:
            try:
                async for reports in self._runtime.watch():
                    self._backoff.reset()
                    await self._parts.failpoints.reach("report.before")
                    await self._inbox.report([self._with_metrics(one) for one in self._poison.without(reports)])
            except Unavailable as error:
                self._parts.log.warning("the runtime is away, watching again", reason=error.message)
            await self._parts.clock.sleep_ms(self._backoff.next_ms())

    def _with_metrics(self, report: AnyReport) -> AnyReport:
        if isinstance(report, ReplicaExited):
            self._ephemeral.end_replica(report.attempt, report.rank, report.exit_code)
        if isinstance(report, ReplicaExited) and not report.metrics:
            metrics = self._ephemeral.metrics(report.attempt)
            return replace(report, metrics=metrics) if metrics else report
        return report
