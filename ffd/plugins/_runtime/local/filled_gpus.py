"""Find the GPUs whose memory other programs fill, so that the scheduler uses them last.

Only a GPU that no replica holds is judged, because all of its memory then belongs to others. A held GPU keeps its last
verdict. NVML is read in a short-lived process, so that an idle daemon does not keep operators from resetting a GPU.

A GPU counts as *filled* if programs outside ffd use more than a third of its memory (`FILLED_SHARE`).
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable, Sequence
from contextlib import suppress

import anyio

from ffd._runner.sampling.gpus import reader_command
from ffd.plugins._runtime.local.gpu_positions import GpuPositions

FILLED_SHARE = 1 / 3  # of a GPU's memory; a desktop takes less
INTERVAL_S = 15.0
WAIT_S = 3.0  # how long a slow driver may delay the daemon's start, or the report of a failure


class FilledGpus:
    """Periodically finds the filled GPUs, and saves their UUIDs in `GpuPositions.filled`.

    It calls `on_change` whenever that set changes.
    """

    def __init__(self, positions: GpuPositions, on_change: Callable[[], None]) -> None:
        self._positions = positions
        self._on_change = on_change
        self._poller: asyncio.Task[None] | None = None
        self._wakeup = asyncio.Event()
        self._next_reading = asyncio.Event()
        self._is_slow = False  # Nobody waits for a driver that hangs.

    async def refresh(self) -> None:
        """Measure the GPUs' memory use now, wait up to `WAIT_S` for the result, and keep measuring periodically."""
        if not self._positions.gpus or self._is_slow:
            return
        if self._poller is None:
            self._poller = asyncio.get_running_loop().create_task(self._poll())
        self._wakeup.set()
        with anyio.move_on_after(WAIT_S) as scope:
            await self._next_reading.wait()
        self._is_slow = scope.cancelled_caught

    async def _poll(self) -> None:
        while True:
            self._wakeup.clear()
            finished = self._next_reading
            self._next_reading = asyncio.Event()
            await self._measure()
            self._is_slow = False
            finished.set()
            with suppress(TimeoutError):
                async with asyncio.timeout(INTERVAL_S):
                    await self._wakeup.wait()

    async def _measure(self) -> None:
        unheld = self._positions.unheld()
        if not unheld:
            return
        found = await read_filled(sorted(unheld))
        unheld &= self._positions.unheld()
        filled = (self._positions.filled - unheld) | (found & unheld)
        if filled != self._positions.filled:
            self._positions.filled = filled
            self._on_change()

    async def close(self) -> None:
        if self._poller is not None:
            self._poller.cancel()
            await asyncio.gather(self._poller, return_exceptions=True)


async def read_filled(uuids: Sequence[str]) -> set[str]:
    """Return the GPUs whose memory is filled. A GPU whose memory use is unknown does not count."""
    pipe = asyncio.subprocess.PIPE
    try:
        process = await asyncio.create_subprocess_exec(
            *reader_command(uuids), stdin=pipe, stdout=pipe, stderr=asyncio.subprocess.DEVNULL, start_new_session=True
        )
    except OSError:
        return set()
    assert process.stdin is not None and process.stdout is not None
    try:
        async for line in process.stdout:
            with suppress(ValueError, AttributeError):  # The driver's library can print warnings.
                readings = json.loads(line).items()
                return {uuid for uuid, (_, _, used, total) in readings if total and used > FILLED_SHARE * total}
        return set()
    except asyncio.CancelledError:
        with suppress(ProcessLookupError):
            process.kill()
        raise
    finally:
        process.stdin.close()  # This ends the program.
        with anyio.move_on_after(WAIT_S):
            await process.communicate()


def warn_if_filled(filled: set[str], visible: str, log: str) -> None:
    """Append a warning to a starting replica's `log` file if one of its GPUs is in `filled`.

    `visible` has the UUIDs of the replica's GPUs, separated by commas.
    """
    names = ", ".join(uuid for uuid in visible.split(",") if uuid in filled)
    if names:
        with open(log, "a", encoding="utf-8", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(f"ffd: warning: other programs fill {names}, so this task may run out of GPU memory\n")
