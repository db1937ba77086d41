"""Restart gangs of 128, 512 and 1,024 replicas on a real control plane with fake nodes.

A restart lasts from `ffd restart` until all new pods run and the old ones are gone. No pod calls the daemon.
This shows how the daemon's work grows with the size, and `pod_cost` compares a restart with other clients.

`large_gang 1` restarts each gang once instead of three times, and `large_gang 1 32 64` also sets the sizes.
"""

import asyncio
import statistics
import time
from typing import NamedTuple

from bench.daemon import Daemon, document, scratch
from bench.kubernetes import WAIT, BaselineClient, baseline_client, configured_daemon, fake_cluster
from bench.loop_pauses import longest_pause_s
from bench.table import show, verdict

SIZES = (128, 512, 1024)
PAUSE_TARGET_SIZE = 512
QUIET_S = 0.5  # The daemon has finished once it uses almost no CPU time for this long.


class Restart(NamedTuple):
    elapsed_s: float
    cpu_s: float
    pause_s: float


async def until_quiet(daemon: Daemon) -> None:
    while True:
        cpu_s = daemon.cpu_s()
        await asyncio.sleep(QUIET_S)
        if daemon.cpu_s() - cpu_s < QUIET_S / 30:
            return


async def daemon_restarts(daemon: Daemon, pods: BaselineClient, size: int, rounds: int) -> list[Restart]:
    restarts = []
    async with daemon.client() as client:
        pods.counts.clear()
        task = {**WAIT, "gang": size, "resources": {"gpus": 8}}
        ref = str((await client.submit(document("gang", {"train": task}))).workflow)
        await pods.all_reached("Running", size)
        await until_quiet(daemon)
        for _ in range(rounds):
            pods.counts.clear()
            cpu_s = daemon.cpu_s()
            began_s = time.monotonic()
            await client.restart(ref, "train")
            await pods.all_reached("Running", size)
            await pods.all_reached("gone", size)
            elapsed_s = time.monotonic() - began_s
            await until_quiet(daemon)
            pause_s = longest_pause_s((daemon.state / "daemon.err").read_text(), began_s)
            restarts.append(Restart(elapsed_s, daemon.cpu_s() - cpu_s, pause_s))
        pods.counts.clear()
        await client.cancel(ref)
        await pods.all_reached("gone", size)
    return restarts


def summarize(restarts: list[Restart]) -> Restart:
    """Return the median times and the longest pause."""
    elapsed_s, cpu_s, pause_s = zip(*restarts, strict=True)
    return Restart(statistics.median(elapsed_s), statistics.median(cpu_s), max(pause_s))


async def measure_size(daemon: Daemon, pods: BaselineClient, size: int, rounds: int) -> float:
    """Show the results for one gang size, and return the daemon's CPU time per replica."""
    await daemon.start()
    try:
        restarts = await daemon_restarts(daemon, pods, size, rounds)
    finally:
        daemon.stop()
    own = summarize(restarts)
    own_ms = 1000 * own.cpu_s / size
    pause_verdict = verdict(own.pause_s, 0.3, less=True) if size == PAUSE_TARGET_SIZE else ""
    show(
        [
            (f"{size:,} replicas: restart", f"{own.elapsed_s:.1f} s", ""),
            (f"{size:,} replicas: CPU time per replica", f"{own_ms:.1f} ms", ""),
            (f"{size:,} replicas: longest pause of the event loop", f"{own.pause_s:.2f} s", pause_verdict),
        ]
    )
    return own_ms


def main(rounds: str = "3", *given_sizes: str) -> None:
    sizes = sorted(map(int, given_sizes)) or SIZES
    with scratch() as directory, fake_cluster(directory, sizes[-1]) as plane:
        if plane is None:
            return
        daemon = configured_daemon(plane, directory)
        daemon.module = "bench.loop_pauses"

        async def measure() -> list[float]:
            async with baseline_client(plane) as pods:
                return [await measure_size(daemon, pods, size, int(rounds)) for size in sizes]

        cpu_ms = asyncio.run(measure())
    growth = cpu_ms[-1] / cpu_ms[0]
    label = f"CPU time per replica, {sizes[-1]:,} against {sizes[0]:,} replicas"
    show([(label, f"{growth:.2f}", verdict(growth, 1.5, less=True))])
