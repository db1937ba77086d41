"""Run async work concurrently without exception groups, or finish it despite a cancellation."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from ffd.errors import only_error


@asynccontextmanager
async def unwrapped_task_group() -> AsyncIterator[TaskGroup]:
    """Open a task group that raises a single error (see `only_error`) instead of an exception group."""
    try:
        async with anyio.create_task_group() as group:
            yield group
    except BaseExceptionGroup as errors:
        raise only_error(errors) from None


async def for_each[T](work: Callable[[T], Awaitable[object]], values: Collection[T], workers_count: int) -> None:
    """Await `work(value)` for each value, `workers_count` at a time. The first error cancels the rest and is raised."""
    if len(values) <= 1 and workers_count > 0:  # A task group costs more than most work.
        await anyio.lowlevel.checkpoint()  # Like a task group, let others run even if `work` never waits.
        for value in list(values):
            await work(value)
        return
    pending = iter(values)

    async def worker() -> None:
        for value in pending:
            await work(value)

    async with unwrapped_task_group() as group:
        for _ in range(min(workers_count, len(values))):
            group.start_soon(worker)


async def to_completion(write: Awaitable[None]) -> None:
    """Wait for a write even if the request is cancelled. The write goes ahead, so the caller must keep its lock."""
    task = asyncio.ensure_future(write)
    try:
        await asyncio.shield(task)
    finally:
        with anyio.CancelScope(shield=True):
            await asyncio.wait([task])
