"""Run the command line, and write to stderr the CPU time of the long iterations and callbacks of the event loop.

An iteration (`pause`) runs all callbacks that are ready. A callback (`hold`) is one task's work between two waits.
"""

import os
import time
from asyncio import BaseEventLoop, Handle
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from ffd.cli.main import main

SHORTEST_S = 0.01  # Shorter times are not recorded.


def timed(kind: str, method: Callable[[Any], None]) -> Callable[[Any], None]:
    def run(owner: Any) -> None:
        began_s = time.thread_time()
        method(owner)
        if (took_s := time.thread_time() - began_s) > SHORTEST_S:
            os.write(2, f"{kind} {time.monotonic():f} {took_s:f}\n".encode())

    return run


if __name__ == "__main__":
    with (
        patch.object(BaseEventLoop, "_run_once", timed("pause", vars(BaseEventLoop)["_run_once"])),
        patch.object(Handle, "_run", timed("hold", Handle._run)),
    ):
        main()
