"""The simulated nodes, which run each replica as an asyncio task and remember what really happened."""

import asyncio
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec

from bench.full_cluster.runtime import MAX_LINE_BYTES, SOCKET, Forget, Start, Stop, Update, line_of
from ffd.core.model import AttemptId
from ffd.core.reports import ReplicaExited, ReplicaStarted
from ffd.errors import FfdError

Program = Callable[[Start, int], Awaitable[tuple[int, dict[str, str]]]]  # returns the exit code and the outputs


class Nodes:
    """The other end of `RemoteRuntime`.

    Attributes:
        starts: How often each attempt was started.
        successes: The attempts whose rank 0 exited with code 0.
        crashes: The failed assertions and refused calls of programs.
    """

    def __init__(self, program: Program) -> None:
        self.starts: Counter[AttemptId] = Counter()
        self.successes: set[AttemptId] = set()
        self.crashes: list[str] = []
        self._program = program
        self._replicas: dict[AttemptId, dict[int, asyncio.Task[None] | ReplicaExited]] = {}  # until forgotten
        self._unsent = Update()
        self._daemon: asyncio.StreamWriter | None = None

    @asynccontextmanager
    async def serving(self, state_dir: Path) -> AsyncIterator[None]:
        async with await asyncio.start_unix_server(self._serve, state_dir / SOCKET, limit=MAX_LINE_BYTES):
            try:
                yield
            finally:
                for attempt in self._replicas:
                    self._stop(Stop(attempt, len(self._replicas[attempt])))
                if self._daemon is not None:
                    self._daemon.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._daemon = writer
        for attempt, replicas in self._replicas.items():
            for rank in replicas:
                self._report(attempt, rank)
        self._flush()
        decode = msgspec.json.Decoder(Start | Stop | Forget).decode
        with suppress(ConnectionError, asyncio.IncompleteReadError):
            while True:
                match decode(await reader.readuntil()):
                    case Start() as order:
                        self._start(order)
                    case Stop() as order:
                        self._stop(order)
                    case Forget(attempts):
                        for attempt in attempts:
                            self._replicas.pop(attempt, None)
        writer.close()

    def _start(self, order: Start) -> None:
        attempt, ranks = order.attempt, range(order.replicas_count)
        if attempt in self._replicas:
            pass  # A repeated launch only repeats the reports.
        elif order.report_only:
            self._replicas[attempt] = {rank: ReplicaExited(attempt, rank, kind="node-lost") for rank in ranks}
        else:
            self.starts[attempt] += 1
            self._replicas[attempt] = {rank: asyncio.create_task(self._run(order, rank)) for rank in ranks}
        for rank in ranks:
            self._report(attempt, rank)

    async def _run(self, order: Start, rank: int) -> None:
        try:
            exit_code, outputs = await self._program(order, rank)
        except (AssertionError, FfdError) as error:
            self.crashes.append(f"{order.attempt.label()}: {error!r}")
            exit_code, outputs = 1, {}
        if exit_code == rank == 0:
            self.successes.add(order.attempt)
        self._exit(order.attempt, rank, exit_code=exit_code, outputs=tuple(outputs.items()))

    def _stop(self, order: Stop) -> None:
        replicas = self._replicas.setdefault(order.attempt, {})
        for rank in range(order.replicas_count):
            replica = replicas.get(rank)
            if isinstance(replica, ReplicaExited):
                self._report(order.attempt, rank)
                continue
            if replica is not None:
                replica.cancel()
            self._exit(order.attempt, rank, signal=int(signal.SIGTERM))

    def _exit(self, attempt: AttemptId, rank: int, **fields: Any) -> None:
        self._replicas[attempt][rank] = ReplicaExited(attempt, rank, at_ms=time.time_ns() // 1_000_000, **fields)
        self._report(attempt, rank)

    def _report(self, attempt: AttemptId, rank: int) -> None:
        if not (self._unsent.started or self._unsent.exited):
            asyncio.get_running_loop().call_soon(self._flush)
        replica = self._replicas[attempt][rank]
        if isinstance(replica, ReplicaExited):
            self._unsent.exited.append(replica)
        else:
            self._unsent.started.append(ReplicaStarted(attempt, rank))

    def _flush(self) -> None:
        update, self._unsent = self._unsent, Update()
        if self._daemon is not None and not self._daemon.is_closing():
            self._daemon.write(line_of(update))
