"""The demo's cluster as a process of its own: `python -m ffd.demo FOLDER FLAGS`, FLAGS being `serve.Asked` as JSON.

It prints its address once it runs. It ends with whoever holds the other end of its stdin, however that one ends, and
removes FOLDER. Started by `ffd demo`.
"""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import anyio
import anyio.to_thread
import msgspec

from ffd.daemon import bootstrap
from ffd.demo.serve import Asked, cluster


async def main(folder: Path, asked: Asked) -> None:
    try:
        with bootstrap.ended_by_signals():
            bootstrap.tune()
            async with cluster(folder, asked) as running:
                print(running.address, flush=True)
                await anyio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    anyio.run(main, Path(sys.argv[1]), msgspec.json.decode(sys.argv[2], type=Asked))
