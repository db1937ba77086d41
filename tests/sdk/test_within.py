"""Test the SDK's timeout for a single call."""

import asyncio
import gc

import pytest

from ffd.sdk.retry import within


@pytest.mark.parametrize("cancellations_count", [1, 2])
def test_a_cancelled_call_that_then_fails_prints_nothing(caplog, cancellations_count):
    steps, closed = asyncio.Queue(), asyncio.Event()

    async def call():
        try:
            steps.put_nowait("started")
            await asyncio.Event().wait()
        finally:
            steps.put_nowait("cancelled")
            await closed.wait()
            raise ConnectionResetError  # as grpclib does if its channel has been closed meanwhile

    async def run():
        caller = asyncio.create_task(within(None, call()))
        for _ in range(cancellations_count):
            await steps.get()
            caller.cancel()
        closed.set()
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})
        return caller.cancelled()

    assert asyncio.run(run())
    gc.collect()
    assert "never retrieved" not in caplog.text
