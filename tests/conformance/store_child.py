"""A process that holds a store, for tests to kill or freeze. It prints a line after each step.

Usage: store_child.py DIRECTORY MODE [SITE NUMBER]

Modes:
    loop          Acquire the lease and commit forever. Print the number of each acknowledged commit.
    die SITE N    Run like `loop`, but die from SIGKILL when commit N reaches SITE.
    hold [FD]     Acquire the lease, then commit once per line on stdin and print the result.
                  If FD is given, also start a child process that reads from it.
"""

import asyncio
import os
import signal
import subprocess
import sys

from ffd.errors import FfdError
from ffd.plugins.ports import Lease
from ffd.plugins.store.sqlite.store import SqliteStore
from ffd.testing.conformance.store_setup import accepted, added, batch, inventory, progress

TTL_MS = 1_000


def report(text: str) -> None:
    print(text, flush=True)


async def main(directory: str, mode: str, site: str = "", number: str = "0") -> None:
    current = 0

    def probe(reached: str) -> None:
        if reached == site and current == int(number):
            os.kill(os.getpid(), signal.SIGKILL)

    store = await SqliteStore.open(directory, probe=probe)
    lease = await store.hold(f"child-{os.getpid()}", "", TTL_MS, 0)
    assert isinstance(lease, Lease)
    report(f"leading {lease.epoch}")
    current = (await store.head()).number
    if mode == "hold":
        if site:
            subprocess.Popen(["cat"], stdin=int(site), close_fds=False)  # Runs until the pipe is closed.
        await commit_on_request(store, lease)
    while True:
        current += 1
        parts = (added("a"), accepted(current), progress(current, "train", range(50)), inventory(f"n{current}"))
        await store.commit(batch(lease.epoch, current, *parts))
        report(str(current))


async def commit_on_request(store: SqliteStore, lease: Lease) -> None:
    while await asyncio.to_thread(sys.stdin.readline):
        number = (await store.head()).number + 1
        try:
            await store.commit(batch(lease.epoch, number, added("a"), accepted(number)))
        except FfdError as error:
            report(type(error).__name__)
        else:
            report(f"committed {number}")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
