"""Run the demo cluster as a subprocess of `ffd demo`.

Usage: `python -m ffd.cli.demo DIRECTORY OPTIONS`, where OPTIONS is a JSON-encoded `serve.DemoOptions`.

The process prints the daemon's address when it is ready. When stdin closes, it deletes DIRECTORY and exits, so it
cleans up even if its parent is killed.
"""

import shutil
import sys
from pathlib import Path

import anyio
import anyio.to_thread
import msgspec

from ffd.cli.demo.serve import DemoOptions, cluster
from ffd.daemon import bootstrap


async def main(folder: Path, asked: DemoOptions) -> None:
    try:
        with bootstrap.cancel_on_signals():
            bootstrap.tune()
            async with cluster(folder, asked) as running:
                print(running.address, flush=True)
                await anyio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    anyio.run(main, Path(sys.argv[1]), msgspec.json.decode(sys.argv[2], type=DemoOptions))
