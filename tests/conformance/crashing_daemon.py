"""A stand-in daemon for test_runtime_local. It launches blocking replicas, prints their PIDs and waits to be killed.

Usage: crashing_daemon.py DIRECTORY TASK COUNT
"""

import asyncio
import sys
from pathlib import Path

from support.conformance.runtime_worlds import LocalWorld

from ffd.testing.conformance.runtime import attempt_of, launched_waiting, opened


async def main(directory: Path, task: str, count: int) -> None:
    world = LocalWorld(directory)
    async with opened(world) as watched:
        for item in range(count):
            (found,) = await launched_waiting(watched, world, attempt_of(task, item=item))
            print(found.ref, flush=True)
        print("all", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
