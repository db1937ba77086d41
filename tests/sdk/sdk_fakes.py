"""A daemon as tasks see it, and a clock that tests move.

`Daemon` is the real server of the API on a unix socket, in its own thread: only the engine behind it is scripted. What
was acknowledged (outputs, checkpoint) survives its restarts; barriers do not, as in the real one.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, NamedTuple

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from ffd.api.authz import TokenMinter
from ffd.api.listen import Tls
from ffd.api.server import ApiServer
from ffd.core.model import AttemptId
from ffd.core.reports import CheckpointReported, OutputsReported
from ffd.daemon.ephemeral import Ephemeral
from ffd.errors import FfdError, Refusal
from ffd.plugins.auth.local import LocalAuth
from ffd.protocol.shapes import BarrierState, TaskInputs
from ffd.sdk.context import read_env
from ffd.sdk.live import BARRIER_AGAIN_S, HEARTBEAT_S, Live

PATIENCE_S = 60  # how long a test waits for what must come; only a broken one ever does
MINTER = TokenMinter(bytes(range(32)), time.time)
ATTEMPT = AttemptId(42, "train", 3, 1)


class Call(NamedTuple):
    method: str
    attempt: AttemptId
    request: Any  # what was to be kept, or (rank, name) of a barrier


class Refuse(NamedTuple):
    """Answer once with this error; without a code as a server that is not ours would, by the status alone."""

    status: Status
    code: str
    message: str = "no"
    hint: str = ""


class LoseAnswer(NamedTuple):
    """Do it, then drop the connection before the answer."""


class Hold(NamedTuple):
    """Answer nothing until the caller gives up or the daemon ends."""


class Gate(NamedTuple):
    """Answer well, but only when the test opens it."""

    open: threading.Event


class Daemon:
    """`calls` are those received, in order; `script[method]` is what happens to the next ones instead of an answer.

    An `api.engine.Engine` as far as tasks need one."""

    def __init__(self, replicas: int = 1) -> None:
        self.directory = tempfile.mkdtemp(prefix="ffd-sdk-")
        self.path = os.path.join(self.directory, "d.sock")
        self.calls: list[Call] = []
        self.script: dict[str, list[Refuse | LoseAnswer | Hold | Gate]] = defaultdict(list)
        self.outputs: dict[str, Any] = {}
        self.saved: dict[str, Any] | None = None
        self.restored: dict[str, Any] | None = None  # of an earlier attempt
        self.params: dict[str, Any] = {"lr": 0.1}
        self.upstream: dict[str, dict[str, Any]] = {"tokenize": {"rows": [1, 2, 3], "size": 7}}
        self.stop_reason = ""
        self.superseded = False
        self.replicas = replicas
        self.presented: list[str] = []  # tokens of the runtime
        self.reports: list[tuple[int, int | None, dict[str, float]]] = []
        self.accepted: list[socket.socket] = []
        self._signs = Ephemeral(barriers_count=1)
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    @property
    def address(self) -> str:
        return f"unix:{self.path}"

    def start(self, port: int = 0, tls: Tls | None = None) -> None:
        """On its unix socket; with a port on that one of 127.0.0.1 instead."""
        up = threading.Event()
        where = f"grpc{'s' * bool(tls)}://127.0.0.1:{port}" if port else self.address
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve(up, where, tls)))
        self._thread.start()
        assert up.wait(PATIENCE_S)

    @property
    def connections(self) -> int:
        """How many were made to it since it was started."""
        return len(self.accepted)

    def kill(self) -> None:
        """Gone at once: connections drop, nothing is answered any more."""
        if self._thread is not None and self._loop is not None:
            self._loop.call_soon_threadsafe(self._end.set)
            self._thread.join(PATIENCE_S)
            assert not self._thread.is_alive()
            self._thread = None

    def close(self) -> None:
        self.kill()
        shutil.rmtree(self.directory)

    def wait_for(self, condition: Callable[[], bool]) -> None:
        """Until it holds; looked at after each call received and each answer given."""
        with self._changed:
            assert self._changed.wait_for(condition, PATIENCE_S), [call.method for call in self.calls]

    def count(self, method: str) -> int:
        return sum(call.method == method for call in self.calls)

    def wait_calls(self, method: str, count: int) -> None:
        self.wait_for(lambda: self.count(method) >= count)

    async def _serve(self, up: threading.Event, where: str, tls: Tls | None) -> None:
        self._loop = asyncio.get_running_loop()
        self._end = asyncio.Event()
        self._arrived: dict[str, set[int]] = defaultdict(set)
        self._arrival = asyncio.Condition()
        self.accepted.clear()
        if os.path.exists(self.path):
            os.unlink(self.path)
        engine: Any = self
        server = ApiServer(engine, auth=LocalAuth(), tokens=MINTER, listen=[where], stop=self._end.set, tls=tls)
        await server.start()
        listener = server._servers[0].bound.socket
        accept = listener.accept

        def remember() -> tuple[socket.socket, Any]:
            connection, peer = accept()
            self.accepted.append(connection)
            return connection, peer

        listener.accept = remember  # type: ignore[method-assign]
        up.set()
        await self._end.wait()
        listener.accept = lambda: hang_up(accept())  # type: ignore[method-assign]
        self._hang_up()
        await server.aclose(grace_ms=0)

    def _hang_up(self) -> None:
        for connection in self.accepted:
            if connection.fileno() >= 0:
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    async def _answer(self, method: str, attempt: AttemptId, request: Any, do: Callable[[], Any]) -> Any:
        with self._changed:
            self.calls.append(Call(method, attempt, request))
            self._changed.notify_all()
        fault = self.script[method].pop(0) if self.script[method] else None
        if self.superseded:
            raise Refusal("attempt 1 is over", code="superseded")
        if isinstance(fault, Hold):
            await asyncio.get_running_loop().create_future()
        if isinstance(fault, Gate):
            assert await asyncio.to_thread(fault.open.wait, PATIENCE_S)
        if isinstance(fault, Refuse):
            if not fault.code:
                raise GRPCError(fault.status, fault.message)
            raise FfdError(fault.message, code=fault.code, hint=fault.hint)
        reply = do()
        if asyncio.iscoroutine(reply):
            reply = await reply
        if isinstance(fault, LoseAnswer):
            self._hang_up()
        with self._changed:
            self._changed.notify_all()
        return reply

    # ------------------------------------------------------------------------------------------------- the protocol

    async def identify(self, token: str) -> AttemptId:
        self.presented.append(token)
        return ATTEMPT

    async def inputs(self, attempt: AttemptId) -> TaskInputs:
        given = TaskInputs(attempt.workflow, "demo.1", "team/demo", self.params, self.upstream, {}, self.restored)
        return await self._answer("GetInputs", attempt, None, lambda: given)

    async def tell(self, report: OutputsReported | CheckpointReported) -> None:
        if isinstance(report, OutputsReported):
            await self._answer("SetOutput", report.attempt, report.outputs, lambda: self.outputs.update(report.outputs))
        else:
            value = report.value
            await self._answer("SaveCheckpoint", report.attempt, value, lambda: setattr(self, "saved", value))

    async def checkpoint(self, attempt: AttemptId, restart: int = 0) -> dict[str, Any] | None:
        return await self._answer("GetCheckpoint", attempt, restart, lambda: self._saved(restart))

    def _saved(self, restart: int) -> dict[str, Any] | None:
        return self._signs.restart_checkpoint(ATTEMPT, restart, self.saved) if restart else self.saved

    async def progress(self, attempt: AttemptId, rank: int, values: dict[str, Any]) -> None:
        report = (values.pop("step"), values.pop("total", None), values)
        await self._answer("ReportProgress", attempt, report, lambda: self.reports.append(report))

    async def heartbeat(self, attempt: AttemptId, rank: int) -> str:
        return await self._answer("Heartbeat", attempt, rank, lambda: self.stop_reason)

    async def barrier(self, attempt: AttemptId, rank: int, name: str) -> BarrierState:
        return await self._answer("Barrier", attempt, (rank, name), lambda: self._arrive(rank, name))

    async def _arrive(self, rank: int, name: str) -> BarrierState:
        async with self._arrival:
            arrived = self._arrived[name]
            arrived.add(rank)
            self._arrival.notify_all()
            await self._arrival.wait_for(lambda: len(arrived) >= self.replicas)
        return BarrierState(arrived_count=self.replicas, replicas=self.replicas, released=True)


def hang_up(accepted: tuple[socket.socket, Any]) -> Any:
    """For who comes while the daemon ends."""
    accepted[0].close()
    raise ConnectionAbortedError


class TestClock:
    """Time passes only by sleeping or by the test's hand.

    Waits between tries and between progress reports end at once and move the clock by their length, unless `hold()`.
    The background's own periods (heartbeat, barrier) end only with `tick`."""

    __test__ = False
    PERIODS_S = (HEARTBEAT_S, BARRIER_AGAIN_S)

    def __init__(self) -> None:
        self._now_s = 1000.0
        self._held = False
        self._changed = threading.Condition()
        self._sleepers: list[tuple[float, asyncio.AbstractEventLoop, asyncio.Future[None]]] = []
        self.slept_s: list[float] = []

    def now_s(self) -> float:
        return self._now_s

    async def sleep(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        awake: asyncio.Future[None] = loop.create_future()
        with self._changed:
            self.slept_s.append(seconds)
            entry = (seconds, loop, awake)
            self._sleepers.append(entry)
            self._changed.notify_all()
            if seconds not in self.PERIODS_S and not self._held:
                self._wake(entry)
        try:
            await awake
        finally:
            with self._changed:
                if entry in self._sleepers:
                    self._sleepers.remove(entry)

    def hold(self) -> None:
        """From now on waits between tries last until `release`."""
        with self._changed:
            self._held = True

    def release(self) -> None:
        with self._changed:
            self._held = False
            for entry in [one for one in self._sleepers if one[0] not in self.PERIODS_S]:
                self._wake(entry)

    def wait_held(self) -> None:
        """Until somebody waits between tries, that is, has failed."""
        self._wait_sleeper(lambda seconds: seconds not in self.PERIODS_S)

    def tick(self, period_s: float) -> None:
        """End one sleep of that length, which somebody is in or will soon be."""
        self._wait_sleeper(lambda seconds: seconds == period_s)
        with self._changed:
            self._wake(next(entry for entry in self._sleepers if entry[0] == period_s))

    def move(self, seconds: float) -> None:
        self._now_s += seconds

    def _wait_sleeper(self, matches: Callable[[float], bool]) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: any(matches(one[0]) for one in self._sleepers), PATIENCE_S)

    def _wake(self, entry: tuple[float, asyncio.AbstractEventLoop, asyncio.Future[None]]) -> None:
        seconds, loop, awake = entry
        self._sleepers.remove(entry)
        self._now_s += seconds

        def wake() -> None:
            if not awake.done():
                awake.set_result(None)

        loop.call_soon_threadsafe(wake)


class Task:
    """One attempt's environment and files, and sessions in it. `wire`: what it speaks with the daemon, grpc or json."""

    def __init__(self, daemon: Daemon, directory: str, wire: str = "grpc") -> None:
        self.daemon = daemon
        self.wire = wire
        self.clock = TestClock()
        self.output_path = os.path.join(directory, "output")
        self.spool_dir = os.path.join(directory, "spool")
        os.mkdir(self.spool_dir)
        self.stop_path = os.path.join(directory, "stop")
        self.env = {
            "FFD_ADDRESS": daemon.address,
            "FFD_TOKEN": MINTER.mint(ATTEMPT, time.time() + 3_600),
            "FFD_RUN": "demo.1",
            "FFD_WORKFLOW": "42",
            "FFD_PROJECT": "team/demo",
            "FFD_TASK": "train",
            "FFD_ITEM": "3",
            "FFD_ATTEMPT": "1",
            "FFD_RANK": "0",
            "FFD_OUTPUT": self.output_path,
            "FFD_SPOOL_DIR": self.spool_dir,
            "FFD_SDK_DEADLINE_S": "300",
        }
        self._sessions: list[Live] = []

    def session(self, try_timeout_s: float = PATIENCE_S, **env: str) -> Live:
        session = Live(read_env({**self.env, **env}), self.clock, try_timeout_s)
        self._sessions.append(session)
        return session

    def output_lines(self) -> list[str]:
        if not os.path.exists(self.output_path):
            return []
        with open(self.output_path, encoding="utf-8") as file:
            return file.read().splitlines()

    def close(self) -> None:
        while self._sessions:
            self._sessions.pop().close(PATIENCE_S)


def in_background(call: Callable[[], Any]) -> Future[Any]:
    """Begin the call in another thread. `.result(PATIENCE_S)` gives what it returned or raised."""
    pool = ThreadPoolExecutor(1)
    future = pool.submit(call)
    pool.shutdown(wait=False)
    return future
