"""GPU sharing on the openb traces, by the protocol of "Beware of Fragmentation" (ATC'23); the cost of one placement.

1,213 GPU nodes in a seeded random order, pods that never leave, one that does not fit is dropped; times are ignored.
Placed by `find_places` on a `ClusterCapacity`, as the daemon does. `run` gives rows of (yardstick, bar, figure, verdict).

Reads the data from a folder beside the project, and says so when it is absent. The default trace is played with ten
seeds, the others with three; FFD_BENCH_ALL=1: all with ten.
"""

from __future__ import annotations

import csv
import gzip
import os
import random
import statistics
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from bench.table import show
from ffd.core.cluster.capacity import ClusterCapacity
from ffd.core.cluster.request_mix import Shape
from ffd.core.model import Node
from ffd.core.policy import Policy
from ffd.core.scheduler.fit_index import finder_of
from ffd.core.scheduler.placement import find_places
from ffd.core.scheduler.scoring import Gradient
from ffd.core.spec import Gang, Resources

DATA = Path(os.environ.get("FFD_BENCH_DATA", Path(__file__).resolve().parents[3] / "shared" / "data")) / "gpu"
TRACES = ("default", "cpu100", "gpushare60", "gpuspec20", "multigpu30")
SEEDS = range(42, 52)
LOAD = 1.3  # request that arrives, as a share of all GPUs
GANG = Gang()

Models = tuple[str, ...] | None
Row = tuple[str, str, str, str]


class Pod(NamedTuple):
    ask: Resources
    models: Models
    shape: Shape


class Played(NamedTuple):
    """Means over steps: allocated, by rounded load in percent; fragments, of what is idle at 90 %. Seconds of cpu
    per pod."""

    allocated: dict[int, float]
    fragment_of_idle: float
    seconds: list[float]


def rows_of(name: str) -> Iterator[dict[str, str]]:
    with gzip.open(DATA / f"openb_{name}.csv.gz", "rt") as lines:
        yield from csv.DictReader(lines)


def nodes() -> list[Node]:
    return [
        Node(
            row["sn"],
            gpu_type=row["model"],
            gpu_count=int(row["gpu"]),
            cpu_millis=int(row["cpu_milli"]),
            memory_bytes=int(row["memory_mib"]) << 20,
            slot_count=10_000,
        )
        for row in rows_of("node_list_gpu_node")
    ]


def pods(trace: str) -> list[Pod]:
    return [pod(row) for row in rows_of(f"pod_list_{trace}")]


def pod(row: dict[str, str]) -> Pod:
    cpu, count, millis = int(row["cpu_milli"]), int(row["num_gpu"]), int(row["gpu_milli"])
    spec = row.get("gpu_spec", "")
    models = tuple(spec.split("|")) if spec else ()
    ask = Resources(
        gpu_count=count,
        gpu_millis=millis if count else 1000,
        cpu_millis=cpu,
        memory_bytes=int(row["memory_mib"]) << 20,
    )
    return Pod(ask, models or None, (cpu, count, ask.gpu_millis, models))


def arrivals(found: list[Pod], capacity_millis: int, seed: int) -> Iterator[Pod]:
    """All pods shuffled, then random ones, until the next would exceed the load."""
    chance = random.Random(seed)
    order = list(found)
    chance.shuffle(order)
    left = LOAD * capacity_millis
    queue = iter(order)
    while True:
        one = next(queue, None) or chance.choice(found)
        left -= one.ask.held_gpu_millis
        if left < 0:
            return
        yield one


def play(
    machines: list[Node],
    found: list[Pod],
    placement: str,
    seed: int,
    *,
    is_sampled: bool = True,
    is_primed: bool = True,
) -> Played:
    """One run. `is_sampled`: also measure the fragments at 90 % load. `is_primed`: the mix of the trace is known
    before, as the protocol says; else it is learnt as the daemon learns it."""
    order = list(machines)
    random.Random(-seed).shuffle(order)
    space = ClusterCapacity(Policy(placement=placement))
    space.replace(tuple(order))
    if is_primed:
        space.mix.prime(Counter(one.shape for one in found))
    capacity = sum(node.gpu_count for node in order) * 1000
    arrived = used = 0
    steps: dict[int, list[float]] = {}
    fragments: list[float] = []
    seconds: list[float] = []
    for one in arrivals(found, capacity, seed):
        start = time.thread_time()
        places = find_places(space, one.ask, GANG, 1, frozenset(), one.models)
        if places is not None:
            space.take(places, one.ask)
            space.mix.observe(one.ask, 1)
        seconds.append(time.thread_time() - start)
        arrived += one.ask.held_gpu_millis
        used += one.ask.held_gpu_millis if places is not None else 0
        load = round(100 * arrived / capacity)
        steps.setdefault(load, []).append(100 * used / capacity)
        if is_sampled and load == 90 and len(steps[90]) % 10 == 1:
            fragments.append(fragment_share(space))
    means = {load: statistics.fmean(values) for load, values in steps.items()}
    return Played(means, statistics.fmean(fragments) if fragments else 0.0, seconds)


def fragment_share(space: ClusterCapacity) -> float:
    """Fragments as a share of what is idle on GPUs, in percent."""
    scorer = finder_of(space).scorer
    judge = scorer if isinstance(scorer, Gradient) else Gradient(space, finder_of(space).mirror)
    lost, idle = judge.fragment_millis()
    return 100 * lost / idle


# -------------------------------------------------------------------------------------------------------- the verdicts


def published() -> dict[tuple[str, str], float]:
    """(trace, policy) -> the artifact's mean allocation at 130 %."""
    found: dict[tuple[str, str], list[float]] = {}
    for row in rows_of("published"):
        if float(row["load_pct"]) == 130:
            found.setdefault((row["trace"], row["policy"]), []).append(float(row["alloc_pct"]))
    return {key: statistics.fmean(values) for key, values in found.items()}


def run() -> list[Row]:
    """(yardstick, bar, figure, verdict)."""
    if not DATA.exists():
        return [("openb", "", "skipped", f"{DATA} is not there (set FFD_BENCH_DATA to the open workload data)")]
    machines, reference, found = nodes(), published(), list[Row]()
    pods_of = {trace: pods(trace) for trace in TRACES}
    for placement, name, near in (("bestfit", "BestFit", 0.4), ("fgd", "FGD", 0.3)):
        figure = mean_130([play(machines, pods_of["default"], placement, seed) for seed in SEEDS])
        wanted = reference["default", name]
        word = "as published" if abs(figure - wanted) <= near else "OFF: the harness or the policy is wrong"
        found.append((f"1 openb default: {placement} at 130 %", f"{wanted:.2f} +- {near}", f"{figure:.2f}", word))
    own = [play(machines, pods_of["default"], "default", seed) for seed in SEEDS]
    found.append(_at_least("1 openb default: ours at 130 %", mean_130(own), 95.2, 95.6))
    learnt = [
        play(machines, pods_of["default"], "default", seed, is_sampled=False, is_primed=False) for seed in SEEDS[:3]
    ]
    found.append(_at_least("1 openb default: ours, mix learnt on the way, 3 seeds", mean_130(learnt), 95.2, 95.6))
    share = statistics.fmean(one.fragment_of_idle for one in own)
    word = "met" if share <= 52 else "MISSED"
    found.append(("1 fragments of idle at 90 %", "<= 52 %", f"{share:.2f}", f"{word} (published FGD 49.97)"))
    for trace in TRACES[1:]:
        seeds = SEEDS if os.environ.get("FFD_BENCH_ALL") else SEEDS[:3]
        figure = mean_130([play(machines, pods_of[trace], "default", seed, is_sampled=False) for seed in seeds])
        wanted = reference[trace, "FGD"]
        found.append(_at_least(f"1 openb {trace}: ours, {len(seeds)} seeds", figure, wanted - 0.4, wanted))
    seconds = sorted(one for played in own for one in played.seconds)
    mean_ms, p99_ms = 1e3 * statistics.fmean(seconds), 1e3 * seconds[len(seconds) * 99 // 100]
    figure_ms = f"mean {mean_ms:.2f}, p99 {p99_ms:.2f} ms"
    word = "met" if mean_ms <= 1 and p99_ms <= 10 else "MISSED"
    found.append(("2 cpu time of one placement, 1,213 nodes", "mean <= 1, p99 <= 10 ms", figure_ms, word))
    return found


def mean_130(played: list[Played]) -> float:
    return statistics.fmean(one.allocated[130] for one in played)


def _at_least(what: str, figure: float, must: float, aim: float) -> Row:
    word = "meets aim" if figure >= aim else "met" if figure >= must else f"MISSED by {must - figure:.2f}"
    return what, f">= {must:.2f} (aim {aim:.2f})", f"{figure:.2f}", word


def main() -> None:
    show([(f"{what}  [{bar}]", figure, word) for what, bar, figure, word in run()])
