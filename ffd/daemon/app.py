"""The daemon: its task tree, from start to clean stop.

    daemon
    ├─ api         serves the engine; on a standby it refuses with the leader's address
    ├─ leader      the lease; below it one reign after the other
    │  └─ reign    recovery, then controller, launcher, watcher, timers
    ├─ retention   removes what is old
    └─ lag         samples how late the event loop is

Watchers of the event stream run in the tasks of their API calls. Put together by `wire`, by tests and by the
simulation. Never here: what any of the parts does, reading settings, signals.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

import anyio

import ffd
from ffd.api.engine import Engine
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.engine import DaemonEngine
from ffd.daemon.error_boundary import root
from ffd.daemon.leader_election import Leader
from ffd.daemon.leader_term import LeaderTerm
from ffd.daemon.lease_guard import LeaseGuard
from ffd.daemon.poison import Poison
from ffd.daemon.retention import Retention
from ffd.daemon.telemetry import LagSampler, Metrics
from ffd.errors import FfdError, Refusal, WrongSettings
from ffd.plugins.ports import LeaseInfo
from ffd.protocol.address import parse_address


class Api(Protocol):
    """What serves the engine: `ffd.api.server.ApiServer`."""

    @property
    def addresses(self) -> list[str]: ...

    async def start(self) -> None: ...

    async def aclose(self) -> None: ...


MakeApi = Callable[[Engine, Callable[[], None]], Api]


class Daemon:
    """One daemon, run once. `make_api(engine, stop)`; None = it serves nobody but this process (`engine`).
    Events: `settled` when it leads or stands by for the first time, or will do neither; `entered` when it leads for
    the first time; `stopping` when it is to end."""

    def __init__(self, parts: Dependencies, make_api: MakeApi | None = None) -> None:
        self.metrics = Metrics()
        self.engine = DaemonEngine(parts, self.metrics)
        self.settled = asyncio.Event()
        self.entered = asyncio.Event()
        self.failure: Exception | None = None
        self.addresses: list[str] = []
        self._task_address = ""
        self._parts = parts
        self._make_api = make_api
        self.stopping = asyncio.Event()

    def stop(self) -> None:
        """Ask for a clean stop; `run` returns soon. Running tasks go on. Idempotent."""
        self.engine.hang_up()
        self.stopping.set()

    async def run(self) -> None:
        """Until stopped. Raises what ended it: PluginError, or a bug. Closes neither store nor logs."""
        api = self._make_api(self.engine, self.stop) if self._make_api else None
        try:
            if api is not None:
                await api.start()
                self.addresses = list(api.addresses)
            daemon = self._parts.settings.daemon
            self.engine.address = self._advertised("advertise_to_clients", daemon.advertise_to_clients)
            self._task_address = self._advertised("advertise_to_tasks", daemon.advertise_to_tasks)
            self._say_who()
            async with anyio.create_task_group() as group:
                for name, work in self._tasks():
                    group.start_soon(root, name, work, self._failed)
                await self.stopping.wait()
                self._parts.log.info("stopping", **self._left_running())
                if api is not None:
                    await api.aclose()  # calls under way are answered first: the leader still works
                group.cancel_scope.cancel()
        finally:
            if api is not None:
                with anyio.CancelScope(shield=True):
                    await api.aclose()
            self.settled.set()
        if self.failure is not None:
            raise self.failure

    def _left_running(self) -> dict[str, Any]:
        """What a person who presses ctrl+c must know: tasks keep their GPUs."""
        reign = self.engine.reign
        count = reign.state.reserved_count if reign is not None else 0
        note = "running tasks continue; `ffd daemon run` takes them over again, `ffd cancel` then stops them"
        return {"running_count": count, "note": note} if count else {}

    def _advertised(self, name: str, own: str) -> str:
        """What tasks, or clients, are told to call: `own`, else what both are. A unix socket needs neither a name nor a
        certificate."""
        settings = self._parts.settings.daemon
        listen = self.addresses[: max(len(settings.listen), 1)]  # the others speak HTTP
        usual = next((one for one in listen if one.startswith("unix:")), next(iter(listen), ""))
        told, field = own or settings.advertise or usual, f"daemon.{name if own else 'advertise'}"
        try:
            if told:  # a daemon without a listener has none to tell
                parse_address(told)
        except Refusal as error:
            raise WrongSettings(error.message, hint=error.hint, field=field) from None
        if "://0.0.0.0:" in told or "://[::]:" in told:
            raise WrongSettings(
                f"tasks and clients cannot call {told}",
                field=field,
                hint="listen on a unix socket too (unix:PATH), or name an address in daemon.advertise",
            )
        return told

    def _say_who(self) -> None:
        settings = self._parts.settings.daemon
        self._parts.log.info(
            "started",
            version=ffd.__version__,
            process=self._parts.owner,
            addresses=self.addresses,
            state_dir=settings.state_dir,
            store=settings.store,
            runtime=settings.runtime,
        )

    def _tasks(self) -> list[tuple[str, Callable[[], Awaitable[None]]]]:
        parts = self._parts
        lag = LagSampler(parts.clock, parts.settings.telemetry.loop_lag_ms, parts.log)
        self.metrics.show_lag(lag)
        serves = "\n".join(dict.fromkeys((self.engine.address, *self.addresses)))
        leader = Leader(parts, serves, self._new_reign, self._stands_by)
        return [("leader", leader.run), ("retention", Retention(parts, self.engine).run), ("lag", lag.run)]

    def _new_reign(self, tenure: LeaseGuard, poison: Poison) -> LeaderTerm:
        return LeaderTerm(self._parts, tenure, poison, self.metrics, self._task_address, self._enters, self._leaves)

    def _enters(self, reign: LeaderTerm) -> None:
        self.engine.reign, self.engine.leader, self.engine.obstacle = reign, None, ""
        self.entered.set()
        self.settled.set()

    def _leaves(self) -> None:
        self.engine.reign = None

    def _stands_by(self, who: LeaseInfo | str) -> None:
        if isinstance(who, str):
            self.engine.obstacle = who
        else:
            self.engine.leader, self.engine.obstacle = who, ""
            self.settled.set()

    def _failed(self, name: str, error: Exception) -> None:
        self.failure = self.failure or error
        bug = None if isinstance(error, FfdError) else error
        self._parts.log.error("the daemon stops", part=name, reason=str(error), exc_info=bug)
        self.stop()
