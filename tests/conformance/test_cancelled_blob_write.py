"""Cancel a write to the directory blob store while its thread is still at work."""

import threading
from pathlib import Path

import anyio
import pytest

from ffd.plugins.blobs.directory import DirectoryBlobStore


@pytest.mark.anyio
async def test_a_file_that_is_created_after_the_cleanup_is_removed(tmp_path: Path) -> None:
    store = DirectoryBlobStore(tmp_path)
    create, started, may_create, finished = store._create, threading.Event(), threading.Event(), threading.Event()

    def create_late(*arguments) -> None:
        started.set()
        may_create.wait(60)
        create(*arguments)
        finished.set()

    store._create = create_late
    async with anyio.create_task_group() as group:
        group.start_soon(store.put, "a/b", b"data")
        assert await anyio.to_thread.run_sync(started.wait, 60)
        group.cancel_scope.cancel()
    may_create.set()
    assert await anyio.to_thread.run_sync(finished.wait, 60)
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []
