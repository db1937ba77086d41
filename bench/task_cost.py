"""Measure the time and the CPU time that a workflow engine spends per task, and compare several engines.

The CPU time covers all processes: the client, the engine's servers and workers, and the tasks themselves. It omits
the empty files and directories that ffd creates in advance while it is idle, at about 0.03 ms per file.
"""

import os
import statistics
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from bench.daemon import own_cpu_s
from bench.table import verdict
from ffd.plugins.runtime.local.stops import descendants

REPETITIONS = 9
BASELINE, FFD = "baseline", "ffd"

Row = tuple[str, str, str]


class Cost(NamedTuple):
    """The result of one run."""

    tasks_per_s: float
    cpu_ms: float  # per task


Results = dict[str, list[Cost]]  # by engine, one entry per repetition


class Stopwatch:
    """A timer for elapsed time and for the CPU time of this process, the processes `others` and all descendants."""

    def __init__(self, *others: int) -> None:
        self._roots = (os.getpid(), *others)
        self._start_cpu_s = self._cpu_s()
        self._start_s = time.perf_counter()

    def stop(self, task_count: int) -> Cost:
        elapsed_s = time.perf_counter() - self._start_s
        return Cost(task_count / elapsed_s, (self._cpu_s() - self._start_cpu_s) * 1e3 / task_count)

    def _cpu_s(self) -> float:
        return sum(map(process_cpu_s, {pid for root in self._roots for pid in (root, *descendants(root))}))


def process_cpu_s(pid: int) -> float:
    """Return the CPU time of a process and the children that it has reaped. Linux rounds the latter to 10 ms."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        own_s = own_cpu_s(pid)
    except OSError:
        return 0.0  # The process was reaped, so its parent accounts for it.
    return own_s + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def time_baseline(run: Callable[[], float], task_count: int) -> Cost:
    """Measure a baseline program that runs in this process and returns its own throughput."""
    stopwatch = Stopwatch()
    tasks_per_s = run()
    return Cost(tasks_per_s, stopwatch.stop(task_count).cpu_ms)


def alternate(engines: dict[str, Callable[[], Cost]], repetitions: int = REPETITIONS) -> Results:
    """Run the engines in turn, so that background load affects all of them equally on average."""
    rounds = [{name: run() for name, run in engines.items()} for _ in range(repetitions)]
    return {name: [costs[name] for costs in rounds] for name in engines}


def summary(results: Results, *, rate_targets: dict[str, float], cpu_targets: dict[str, float]) -> list[Row]:
    """Return each engine's median cost, followed by ffd's ratios to the other engines.

    The targets are for ffd's throughput and CPU time, relative to each named engine.
    """
    rows = []
    for name, costs in results.items():
        rate, cpu_ms = map(statistics.median, zip(*costs, strict=True))
        rows.append((name, f"{rate:,.0f} tasks/s", f"{1e3 / rate:.2f} ms per task; {cpu_ms:.2f} ms of CPU per task"))
    for name in results:
        if name != FFD:
            rows.append(_ratio_row(results, name, "tasks_per_s", rate_targets.get(name)))
            rows.append(_ratio_row(results, name, "cpu_ms", cpu_targets.get(name)))
    return rows


def _ratio_row(results: Results, other: str, field: str, target: float | None) -> Row:
    pairs = zip(results[FFD], results[other], strict=True)
    ratios = [getattr(ours, field) / getattr(theirs, field) for ours, theirs in pairs]
    ratio, is_cpu = statistics.median(ratios), field == "cpu_ms"
    remark = f"median of {len(ratios)} repetitions, {min(ratios):.2f} to {max(ratios):.2f}"
    if target is not None:
        remark = f"{verdict(ratio, target, less=is_cpu)}; {remark}"
    return f"ffd / {other}, {'CPU time' if is_cpu else 'throughput'}", f"{ratio:.2f}", remark
