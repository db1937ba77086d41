"""The runtime plugin that connects the daemon to `nodes`, and their messages, which are lines of JSON."""

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import msgspec

from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Node
from ffd.core.reports import ReplicaExited, ReplicaStarted
from ffd.plugins.ports import Capabilities, Credentials, Found, LogWriter, Reports
from ffd.plugins.support.pretend import parse_pretend

SOCKET = "nodes.sock"  # in the daemon's state directory
MAX_LINE_BYTES = 1 << 28


class Start(msgspec.Struct, tag=True):
    attempt: AttemptId
    replicas_count: int
    env: dict[str, str]
    report_only: bool


class Stop(msgspec.Struct, tag=True):
    attempt: AttemptId
    replicas_count: int


class Forget(msgspec.Struct, tag=True):
    attempts: Sequence[AttemptId]


class Update(msgspec.Struct):
    """Replicas that have started or exited. The first update on a connection lists all that are not forgotten."""

    started: list[ReplicaStarted] = []
    exited: list[ReplicaExited] = []


def line_of(message: Start | Stop | Forget | Update) -> bytes:
    return msgspec.json.encode(message) + b"\n"


def log_line(attempt: AttemptId, rank: int) -> bytes:
    return f"rank {rank} of {attempt.label()} has started\n".encode()


class RemoteRuntime:
    """A runtime whose replicas run in the benchmark's process. Each replica logs one line."""

    def __init__(self, state_dir: Path, pretend: str, logs: LogWriter) -> None:
        self._path = state_dir / SOCKET
        self._nodes = parse_pretend(pretend)
        self._logs = logs
        self._initial = Update()
        self._writer: asyncio.StreamWriter | None = None

    @staticmethod
    def capabilities(settings: None) -> Capabilities:
        return Capabilities(runs_images=True, has_files=False, delivers_secrets=True)

    async def inventory(self) -> tuple[Node, ...]:
        return self._nodes

    async def list(self) -> Sequence[Found]:
        await self.close()
        self._reader, self._writer = await asyncio.open_unix_connection(self._path, limit=MAX_LINE_BYTES)
        self._initial = await self._receive()
        return [Found(report.attempt, report.rank) for report in self._initial.started]

    async def watch(self) -> AsyncIterator[Reports]:
        yield list(self._initial.exited)
        while True:
            update = await self._receive()
            yield [*update.started, *update.exited]

    async def launch(self, order: Launch, credentials: Credentials) -> None:
        for rank in range(0 if order.report_only else len(order.places)):
            await self._logs.write(order.attempt, rank, log_line(order.attempt, rank), time.time_ns() // 1_000_000)
        env = {**order.env, **order.secret_values, **credentials()}
        self._send(Start(order.attempt, len(order.places), env, order.report_only))

    async def stop(self, attempt: AttemptId, ranks: int, grace_ms: int, reason: str) -> None:
        self._send(Stop(attempt, ranks))

    async def forget(self, attempts: Sequence[AttemptId]) -> None:
        self._send(Forget(attempts))

    async def close(self) -> None:
        if self._writer is not None:
            self._writer.close()

    def _send(self, message: Start | Stop | Forget) -> None:
        assert self._writer is not None
        self._writer.write(line_of(message))

    async def _receive(self) -> Update:
        return msgspec.json.decode(await self._reader.readline(), type=Update)
