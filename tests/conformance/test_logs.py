"""Run the conformance suite against every log store."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import pytest

pytest.register_assert_rewrite("ffd.testing.conformance.logs")

from ffd.core.model import AttemptId  # noqa: E402
from ffd.plugins.logs.files import FileLogs  # noqa: E402
from ffd.plugins.logs.memory import MemoryLogs  # noqa: E402
from ffd.plugins.runtime.log_truncation import record_timestamp  # noqa: E402
from ffd.plugins.support.file_io import THREADS_COUNT, Disk  # noqa: E402
from ffd.testing.conformance.logs import CHECKS, Check, Writer  # noqa: E402


class FileWriter:
    """A writer that appends log data like a runtime and records timestamps like the local log truncator."""

    def __init__(self, state_dir: Path, logs_dir: Path | None = None) -> None:
        self.store = FileLogs(state_dir, logs_dir)
        self.runs = state_dir / "runs"

    async def write(self, attempt: AttemptId, rank: int, data: bytes, at_ms: int) -> None:
        path = self.runs / f"{attempt.replica_path(rank)}.log"
        if path.exists():
            record_timestamp(str(path), at_ms, path.stat().st_size)
        await self.store.write(attempt, rank, data, at_ms)


class MemoryWriter:
    def __init__(self) -> None:
        self.store = MemoryLogs()
        self.write = self.store.write


@asynccontextmanager
async def files(state_dir: Path) -> AsyncIterator[Writer]:
    writer = FileWriter(state_dir)
    yield writer
    await writer.store.close()


@asynccontextmanager
async def shared_files(state_dir: Path) -> AsyncIterator[Writer]:
    writer = FileWriter(state_dir, state_dir / "runs")
    yield writer
    await writer.store.close()


@asynccontextmanager
async def memory(state_dir: Path) -> AsyncIterator[Writer]:
    yield MemoryWriter()


@pytest.mark.parametrize("logs", [files, shared_files, memory], ids=lambda logs: logs.__name__)
@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_conformance(logs: Callable[[Path], AbstractAsyncContextManager[Writer]], check: Check, tmp_path: Path) -> None:
    async def run() -> None:
        async with logs(tmp_path) as writer:
            await check(writer)

    asyncio.run(run())


def test_stalled_shared_disk_uses_a_bounded_number_of_threads() -> None:
    """Check that calls that time out do not accumulate threads."""

    async def run() -> None:
        disk, unblocked = Disk(is_shared=True), threading.Event()
        before = threading.active_count()
        for _ in range(2 * THREADS_COUNT):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.002):
                    await disk.run(unblocked.wait)
        assert threading.active_count() <= before + THREADS_COUNT
        unblocked.set()
        assert await disk.run(str, 7) == "7"

    asyncio.run(run())
