"""Measure what 160 people who wait and watch cost a daemon with a full cluster, against 0.9.0.

    watchers          three alternating pairs, with phases of 20 s
    watchers 1 10     one pair, with phases of 10 s

The daemon has SQLite, 400 simulated nodes and 2,000 unfinished runs in 30 projects (`workload`). Five runs a second
arrive, and about as many end. Each daemon goes through three phases:

    alone     nobody watches
    watched   100 queued `ffd run`, 20 lists of `ffd tui`, 20 web lists and 20 cluster pages (`people`)
    read      the same, while an operator asks for a full `why`, the overview and the metrics in turn

The watchers' cost is the difference in the daemon's CPU time between the first two phases. They would saturate 0.9.0,
so it gets a tenth of them, and its cost is multiplied by ten. A pause is the CPU time of one iteration of the event
loop, and a hold is that of one request or other task within it.
"""

import asyncio
import os
import random
import re
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, chdir
from pathlib import Path
from statistics import median
from typing import NamedTuple
from unittest.mock import patch

import anyio

from bench.daemon import Daemon, scratch
from bench.saved_state import ROOT, unpack_source
from bench.table import show, verdict
from bench.teams import percentile
from bench.watchers import people, workload
from ffd.client.client import Client
from ffd.plugins.auth.tokens import add_token
from ffd.testing.postgres import free_port

RELEASE_0_9_0 = "2557469"
OLD_DIVISOR = 10
READ_PAUSE_S = 0.3


class Phase(NamedTuple):
    cores: float
    pause_ms: float
    hold_ms: float
    submissions_ms: list[float]


class Result(NamedTuple):
    alone: Phase
    watched: Phase
    read: Phase
    watchers_cores: float  # for all 160 people
    load: float  # the machine's load average at the end


def longest_ms(kind: str, stderr: str, since_s: float) -> float:
    """Return the longest time of one kind that `timed_daemon` has recorded, or 0."""
    times = re.findall(rf"{kind} ([\d.]+) ([\d.]+)\n", stderr)
    return 1e3 * max((float(took_s) for ended_s, took_s in times if float(ended_s) >= since_s), default=0)


class FullCluster:
    """A daemon whose cluster stays full, and the latencies of the submissions that keep it so."""

    def __init__(self, directory: Path) -> None:
        tokens_file, config = directory / "tokens.toml", directory / "ffd.toml"
        config.write_text(f'[daemon]\nruntime = "virtual"\npretend = "{workload.NODES}"\ntokens_file = "{tokens_file}"')
        self.site = people.Site(
            port=free_port(),
            admin_token=add_token(tokens_file, "admin", ["*"], admin=True),
            tokens={each: add_token(tokens_file, each, [each], admin=False) for each in workload.PROJECTS},
        )
        self.daemon = Daemon(directory, "--config", str(config), "--listen", self.site.address)
        self.daemon.module = "bench.watchers.timed_daemon"
        self._rng = random.Random(1)
        self._submissions_ms: list[float] = []

    async def fill(self, admin: Client) -> None:
        for project in workload.PROJECTS:
            await admin.set_quota(project, {"gpus": {"nominal": workload.NOMINAL_GPUS, "borrow_max": None}})
        for _ in range(workload.RUNS_COUNT // 20):
            await asyncio.gather(*[admin.submit_one(workload.submission(self._rng)) for _ in range(20)])

    async def keep_submitting(self, admin: Client) -> None:
        while True:
            submission, began_s = workload.submission(self._rng), time.perf_counter()
            await admin.submit_one(submission)
            took_s = time.perf_counter() - began_s
            self._submissions_ms.append(took_s * 1e3)
            await anyio.sleep(max(0, self._rng.uniform(0, 2 / workload.RUNS_PER_S) - took_s))

    async def phase(self, seconds: float) -> Phase:
        self._submissions_ms = []
        began_s, cpu_s = time.monotonic(), self.daemon.cpu_s()
        await anyio.sleep(seconds)
        cores = (self.daemon.cpu_s() - cpu_s) / (time.monotonic() - began_s)
        stderr = (self.daemon.state / "daemon.err").read_text()
        pause_ms, hold_ms = (longest_ms(kind, stderr, began_s) for kind in ("pause", "hold"))
        return Phase(cores, pause_ms, hold_ms, list(self._submissions_ms))

    async def keep_reading(self, admin: Client) -> None:
        async with people.browser(self.site, self.site.admin_token) as browser:
            while True:
                for run in await admin.list(states=["waiting"], limit=20):
                    await admin.why(str(run.id))
                    for path in ("/api/v1/overview", "/metrics"):
                        await anyio.sleep(READ_PAUSE_S)
                        await (await browser.get(path)).read()
                    await anyio.sleep(READ_PAUSE_S)


@asynccontextmanager
async def watched(site: people.Site, divisor: int, is_old: bool) -> AsyncIterator[None]:
    """Run the people in another process, so that they do not delay the client that times the submissions."""
    command = [sys.executable, "-c", "from bench.watchers.people import main; main()"]
    async with await anyio.open_process(command, cwd=ROOT, stderr=None) as process:
        assert process.stdin is not None and process.stdout is not None
        try:
            await process.stdin.send(people.Crowd(site, divisor, is_old).encode())
            await process.stdout.receive()  # Everybody has arrived.
            yield
            assert process.returncode is None, "a watcher has failed"
        finally:
            if process.returncode is None:
                process.kill()


async def measure(source: Path, directory: Path, seconds: float) -> Result:
    directory.mkdir()
    cluster, is_old = FullCluster(directory), source != ROOT
    divisor = OLD_DIVISOR if is_old else 1
    async with AsyncExitStack() as stack:
        stack.callback(cluster.daemon.stop)
        with chdir(source), patch.dict(os.environ, PYTHONPATH=str(ROOT)):  # `python -m` prefers the current directory.
            await cluster.daemon.start()
        admin = await stack.enter_async_context(await cluster.site.connect(cluster.site.admin_token))
        await cluster.fill(admin)
        async with anyio.create_task_group() as group:
            group.start_soon(cluster.keep_submitting, admin)
            await anyio.sleep(5)
            alone = await cluster.phase(seconds)
            async with watched(cluster.site, divisor, is_old):
                beside = await cluster.phase(seconds)
                group.start_soon(cluster.keep_reading, admin)
                read = await cluster.phase(seconds / 2)
            group.cancel_scope.cancel()
    return Result(alone, beside, read, (beside.cores - alone.cores) * divisor, os.getloadavg()[0])


def report(label: str, result: Result) -> None:
    rows = [(label, f"{result.watchers_cores:.2f} cores for the watchers", f"load average {result.load:.1f}")]
    for name, phase in (("alone", result.alone), ("watched", result.watched), ("read", result.read)):
        latency = f"median {median(phase.submissions_ms):.0f} ms, p99 {percentile(phase.submissions_ms, 0.99):.0f} ms"
        cost = f"{phase.cores:.2f} cores, pause {phase.pause_ms:.0f} ms, hold {phase.hold_ms:.0f} ms"
        rows.append((f"  {name}", cost, f"submission {latency}"))
    show(rows)


def summarize(pairs: list[tuple[Result, Result]]) -> None:
    results = [new for _, new in pairs]
    cores = median(result.watchers_cores for result in results)
    ratio = median(new.watchers_cores / old.watchers_cores for old, new in pairs)
    alone_ms = percentile([ms for result in results for ms in result.alone.submissions_ms], 0.99)
    watched_ms = percentile([ms for result in results for ms in result.watched.submissions_ms], 0.99)
    pause_ms = max(phase.pause_ms for result in results for phase in (result.watched, result.read))
    hold_ms = max(phase.hold_ms for result in results for phase in (result.watched, result.read))
    show(
        [
            ("watchers' CPU time", f"{cores:.2f} cores", verdict(cores, 1, 0.5, less=True)),
            ("  against 0.9.0", f"{ratio:.3f} times", verdict(ratio, 0.15, less=True)),
            ("submission p99", f"{watched_ms:.0f} ms against {alone_ms:.0f} ms", ""),
            ("  against alone", f"{watched_ms / alone_ms:.1f} times", verdict(watched_ms / alone_ms, 3, less=True)),
            ("longest pause", f"{pause_ms:.0f} ms", ""),
            ("longest hold", f"{hold_ms:.0f} ms", verdict(hold_ms, 50, less=True)),
        ]
    )


def main(pairs_count: str = "3", seconds: str = "20") -> None:
    with scratch() as directory:
        earlier = unpack_source(RELEASE_0_9_0, Path(directory, "source"))
        pairs = []
        for number in range(int(pairs_count)):
            old = anyio.run(measure, earlier, Path(directory, f"old-{number}"), float(seconds))
            report(f"0.9.0 with 1/{OLD_DIVISOR} of the people", old)
            new = anyio.run(measure, ROOT, Path(directory, f"new-{number}"), float(seconds))
            report("this version", new)
            pairs.append((old, new))
        summarize(pairs)
