"""Measure the CPU time of reading logs, beside baselines of the same run. `log_reads 10` uses a tenth of each size.

The runs with many logs use the virtual runtime, and real processes write the long logs. Each case is a function that
takes a daemon and a size, and returns `Comparison`s, so that other benchmarks can call it.
"""

import os
import resource
import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import anyio

from bench.daemon import Daemon, daemon, document, scratch
from bench.table import show, verdict

ROUNDS_COUNT = 3
LINE_BYTES = 101
BAR_STATE_BYTES = 94
FFD = (sys.executable, "-m", "ffd.cli.main")
FOLLOW = "import ffd, sys; sum(1 for _ in ffd.run(sys.argv[1]).follow())"
TRAINING = """
import random, sys
line = "20:15:07 INFO trainer: step {:7d} loss={:.6f} lr=3.0e-4 grad_norm={:.4f} tokens/s=48210 mfu=0.41\\n"
block = "".join(line.format(step, random.random(), random.random()) for step in range(10_000))
for _ in range(int(sys.argv[1]) // len(block)):
    sys.stdout.write(block)
"""
# The bar is printed at once, because ffd would thin one that is drawn step by step.
BAR = 'print("".join(f"\\r{{i:06d}}/{count} " + "#" * 79 for i in range({count})), end="")'


class Comparison(NamedTuple):
    """The CPU seconds of a feature and of its baseline."""

    label: str
    cpu_s: float
    baseline: str
    baseline_s: float

    @property
    def ratio(self) -> float:
        return self.cpu_s / max(self.baseline_s, 1e-6)


class Cost(NamedTuple):
    """The CPU seconds that one command took in its own process and in the daemon."""

    command_s: float
    daemon_s: float

    @property
    def total_s(self) -> float:
        return self.command_s + self.daemon_s


def virtual_daemon() -> AbstractAsyncContextManager[Daemon]:
    """Start a daemon for `one_item`, `many_logs`, `project_search` and `last_events`."""
    return daemon("--runtime", "virtual", "--pretend", "64x8:H100")


@asynccontextmanager
async def local_daemon() -> AsyncIterator[Daemon]:
    """Start a daemon for `long_log`, `progress_bar` and `throughput`, which truncates none of their logs."""
    with scratch() as directory:
        config = Path(directory, "ffd.toml")
        config.write_text(f"[limits]\nlog_bytes = {2 << 30}\n")
        async with daemon("--config", str(config), inside=directory) as server:
            yield server


def cost_of(server: Daemon, command: Sequence[str], rounds_count: int = ROUNDS_COUNT) -> Cost:
    """Run a command whose output goes to a pipe, and return its median cost."""
    environment = {**os.environ, "FFD_ADDRESS": server.address, "LC_ALL": "C"}
    costs = []
    for _ in range(rounds_count):
        daemon_s = server.cpu_s()
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as reader:
            before = resource.getrusage(resource.RUSAGE_CHILDREN)
            done = subprocess.run(command, env=environment, stdout=reader.stdin, stderr=subprocess.PIPE, check=False)
            after = resource.getrusage(resource.RUSAGE_CHILDREN)
        if done.returncode and command[0] != "grep":
            raise RuntimeError(done.stderr.decode())
        command_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        costs.append(Cost(command_s, server.cpu_s() - daemon_s))
    return Cost(*map(median, zip(*costs, strict=True)))


async def finished_runs(server: Daemon, name: str, tasks: dict[str, Any], count: int = 1, project: str = "") -> str:
    """Run a workflow `count` times, wait for the end, and return its name."""
    fields = {"project": project} if project else {}
    async with server.client() as client:
        for _ in range(count):
            await client.submit(document(name, tasks, **fields))
        while (await client.status()).workflow_count:
            await anyio.sleep(0.1)
    return name


def _tasks(count: int, *, is_fanout: bool) -> dict[str, Any]:
    task = {"run": "true", "env": {"VIRTUAL_LOG": "hello", "VIRTUAL_DURATION": "0s"}}
    if is_fanout:
        return {"t": {**task, "foreach": f"${{{{ range({count}) }}}}"}}
    return {f"t{index}": task for index in range(count)}


async def one_item(server: Daemon, count: int) -> list[Comparison]:
    """Read the log of one item among `count`. The first read also loads the finished run from the store."""
    small = await finished_runs(server, f"one-of-1-{count}", _tasks(1, is_fanout=True))
    large = await finished_runs(server, f"one-of-{count}", _tasks(count, is_fanout=True))
    command = (*FFD, "logs", f"{large}/t[{count // 2}]")
    baseline = "a run of one item", cost_of(server, (*FFD, "logs", f"{small}/t[0]")).daemon_s
    return [
        Comparison(f"one item of {count:,}, first read, daemon", cost_of(server, command, 1).daemon_s, *baseline),
        Comparison(f"one item of {count:,}, daemon", cost_of(server, command).daemon_s, *baseline),
    ]


async def last_events(server: Daemon, count: int) -> list[Comparison]:
    """Describe a run of `count` items, which shows its last events."""
    costs = []
    for size in (count, 1):
        run = await finished_runs(server, f"described-{size}-{count}", _tasks(size, is_fanout=True))
        costs.append(cost_of(server, (*FFD, "describe", run)).daemon_s)
    return [Comparison(f"describe of {count:,} items, daemon", costs[0], "a run of one item", costs[1])]


async def many_logs(server: Daemon, count: int, baseline_count: int, *, is_fanout: bool) -> list[Comparison]:
    """Search the logs of `count` items or tasks. Both figures are the daemon's CPU time for `count` logs."""
    noun = "items" if is_fanout else "tasks"
    costs = []
    for size in (count, baseline_count):
        run = await finished_runs(server, f"{noun}-{size}", _tasks(size, is_fanout=is_fanout))
        costs.append(cost_of(server, (*FFD, "logs", run, "--grep", "NaN")).daemon_s * count / size)
    return [Comparison(f"search of {count:,} {noun}, daemon", costs[0], f"runs of {baseline_count:,}", costs[1])]


async def project_search(server: Daemon, count: int) -> list[Comparison]:
    """Search a project of `count` runs with one log each, against one run with `count` logs."""
    costs = []
    for project, runs_count in ((f"runs-{count}", count), (f"items-{count}", 1)):
        await finished_runs(server, "searched", _tasks(count // runs_count, is_fanout=True), runs_count, project)
        costs.append(cost_of(server, (*FFD, "logs", "--project", project, "--grep", "NaN")).daemon_s)
    return [Comparison(f"search of {count:,} runs, daemon", costs[0], "as many items", costs[1])]


async def long_log(server: Daemon, size_bytes: int) -> list[Comparison]:
    """Read one log of `size_bytes` with the SDK's `follow()`, and its last half with `--tail`."""
    count = size_bytes // LINE_BYTES
    run = await finished_runs(server, f"long-{count}", {"t": {"run": f"seq -f %0100g {count}"}})
    baseline = "ffd logs", cost_of(server, (*FFD, "logs", run)).total_s
    follow_s = cost_of(server, (sys.executable, "-c", FOLLOW, run)).total_s
    tail_s = cost_of(server, (*FFD, "logs", run, "--tail", str(count // 2))).total_s
    return [
        Comparison(f"follow() of {size_bytes / 1e6:,.0f} MB", follow_s, *baseline),
        Comparison(f"--tail {count // 2}", tail_s, *baseline),
    ]


async def progress_bar(server: Daemon, size_bytes: int) -> list[Comparison]:
    """Read the last lines of a log to which a progress bar has written `size_bytes`."""
    count = size_bytes // BAR_STATE_BYTES
    run = await finished_runs(
        server, f"bar-{count}", {"t": {"command": [sys.executable, "-c", BAR.format(count=count)]}}
    )
    tail_s = cost_of(server, (*FFD, "logs", run, "--tail", "20")).total_s
    whole_s = cost_of(server, (*FFD, "logs", run)).total_s
    return [Comparison(f"--tail 20 of a {size_bytes / 1e6:,.0f} MB bar", tail_s, "ffd logs", whole_s)]


async def throughput(server: Daemon, size_bytes: int) -> list[Comparison]:
    """Print and search a log of `size_bytes`, less the cost of a log of one line."""
    short = await finished_runs(server, f"short-{size_bytes}", {"t": {"run": "echo"}})
    task = {"command": [sys.executable, "-c", TRAINING, str(size_bytes)]}
    earlier = set(server.state.glob("runs/**/*.log"))
    run = await finished_runs(server, f"wide-{size_bytes}", {"t": task})
    files = [str(path) for path in set(server.state.glob("runs/**/*.log")) - earlier]
    start_s = cost_of(server, (*FFD, "logs", short)).total_s
    size = f"{size_bytes / 1e6:,.0f} MB"
    print_s = cost_of(server, (*FFD, "logs", run)).total_s - start_s
    search_s = cost_of(server, (*FFD, "logs", run, "--grep", "NaN")).total_s - start_s
    return [
        Comparison(f"ffd logs of {size}", print_s, "cat", cost_of(server, ("cat", *files)).command_s),
        Comparison(f"--grep of {size}", search_s, "grep", cost_of(server, ("grep", "NaN", *files)).command_s),
    ]


def _row(each: Comparison, target: str = "") -> tuple[str, str, str]:
    return (
        each.label,
        f"{each.cpu_s:.2f} s",
        f"{each.ratio:.1f} times {each.baseline} ({each.baseline_s:.2f} s)  {target}",
    )


def _show_ratios(comparisons: list[Comparison], target: float) -> None:
    show([_row(each, verdict(each.ratio, target, less=True)) for each in comparisons])


async def run(divisor: int) -> None:
    async with virtual_daemon() as server:
        show([_row(each, verdict(each.cpu_s, 0.1, less=True)) for each in await one_item(server, 50_000 // divisor)])
        for is_fanout in (True, False):
            _show_ratios(await many_logs(server, 4_000 // divisor, 200 // divisor, is_fanout=is_fanout), 1.3)
        others = [*await project_search(server, 200 // divisor), *await last_events(server, 10_000 // divisor)]
        show([_row(each) for each in others])
    async with local_daemon() as server:
        _show_ratios(await long_log(server, 200_000 * LINE_BYTES // divisor), 1.5)
        _show_ratios(await progress_bar(server, 37_000_000 // divisor), 1.5)
        _show_ratios(await throughput(server, 500_000_000 // divisor), 8)


def main(divisor: str = "1") -> None:
    anyio.run(run, int(divisor))
