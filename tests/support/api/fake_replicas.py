"""A runtime for the API's tests, whose commands and connections end at once. The command `hang` never ends."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio

from ffd.core.model import AttemptId
from ffd.plugins.replica_access import Command, Output


class FakeStream:
    def __init__(self, result: Output | bytes | None) -> None:
        self._result = result

    async def read(self) -> Output | bytes | None:
        if self._result is None:
            await anyio.Event().wait()
        return self._result

    async def write(self, data: bytes) -> None:
        pass

    async def resize(self, size: object) -> None:
        pass

    async def close_input(self) -> None:
        pass


class FakeReplicas:
    def __init__(self) -> None:
        self.started: list[tuple[AttemptId, int]] = []
        self.has_started = anyio.Event()
        self.running_count = 0

    @asynccontextmanager
    async def exec(self, attempt: AttemptId, rank: int, command: Command) -> AsyncIterator[FakeStream]:
        self.started.append((attempt, rank))
        self.has_started.set()
        self.running_count += 1
        try:
            yield FakeStream(None if command.argv == ("hang",) else Output(exit_code=0))
        finally:
            self.running_count -= 1

    @asynccontextmanager
    async def connect(self, attempt: AttemptId, rank: int, port: int) -> AsyncIterator[FakeStream]:
        yield FakeStream(b"")
