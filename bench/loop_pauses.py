"""Run the command line, and write to stderr how much CPU time the daemon's event loop spends without running timers."""

import asyncio
import os
import re
import time
from unittest.mock import patch

from ffd.cli.main import main
from ffd.daemon.telemetry import LagSampler

TICK_S = 0.02  # A pause is overestimated by at most this much.


async def record_pauses(_: LagSampler) -> None:
    while True:
        began_s = time.thread_time()
        await asyncio.sleep(TICK_S)
        pause_s = time.thread_time() - began_s
        if pause_s > TICK_S:
            os.write(2, f"pause {time.monotonic():f} {pause_s:f}\n".encode())


def longest_pause_s(stderr: str, since_s: float) -> float:
    pauses = re.findall(r"pause ([\d.]+) ([\d.]+)\n", stderr)
    return max((float(took_s) for ended_s, took_s in pauses if float(ended_s) >= since_s), default=TICK_S)


if __name__ == "__main__":
    with patch.object(LagSampler, "run", record_pauses):
        main()
