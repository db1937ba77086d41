"""Pace the loops in which tests poll for a condition that has no event."""

import anyio

INTERVAL_S = 0.05


async def next_poll() -> None:
    """Wait for the next poll. A loop without a pause takes the CPU from the processes that it waits for."""
    await anyio.sleep(INTERVAL_S)
