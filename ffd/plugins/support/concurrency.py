"""Run an async function on many values with limited concurrency."""

from collections.abc import Awaitable, Callable, Collection

import anyio
import anyio.lowlevel

from ffd.errors import only_error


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

    try:
        async with anyio.create_task_group() as group:
            for _ in range(min(workers_count, len(values))):
                group.start_soon(worker)
    except BaseExceptionGroup as errors:
        raise only_error(errors) from None
