"""Count the good jobs that one fault fails, and what rests cost a healthy cluster, in the real core on a virtual clock.

Twelve users in four projects keep 150 separate runs without `retry` pending on eight nodes of eight GPUs. They submit
batches of 1 to 40 runs, mostly of one GPU. A fifth of the batches fail throughout, and so does a fifth of the other
jobs, after a median of a minute. A good job takes a median of 30 minutes. A fault begins after an hour, and fails each
new job in 10 to 30 seconds. The baseline has no rests (`quarantine_ms = 0`).

    python -m bench.bystanders [FIRST_SEED [SEEDS_COUNT [PART_OF_A_NAME]]]
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator
from functools import cache
from random import Random
from typing import NamedTuple

from bench.table import show, verdict
from ffd._simulate.engine import UNBOUNDED, World
from ffd.core._policy import Policy
from ffd.core._state.apply import State
from ffd.core.commands import Submit
from ffd.core.effects import Launch
from ffd.core.model import Place
from ffd.core.reports import InventoryReported
from ffd.plugins._support.simulated_task import Behaviour
from ffd.testing._builders import gpus, nodes, spec, submit, task

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
SAMPLE_MS = 10_000
NO_RESTS = Policy(quarantine_ms=0)


class Case(NamedTuple):
    name: str
    target: float  # good jobs lost, or the percentage of the time withheld if there is no fault; 0 for none
    is_broken: Callable[[Place], bool] | None = None
    length_ms: int = 3 * HOUR_MS
    nodes_count: int = 8
    users_count: int = 12
    pending_count: int = 150
    has_gpus: bool = True
    assigns_gpus: bool = False  # as on Kubernetes, where only whole nodes rest
    paces: bool = True


NODE = Case("one node, 3 hours", 90, lambda place: place.node == "n4")
OUTAGE = Case("storage, 30 minutes", 100, lambda place: True, HOUR_MS // 2)
CASES = [
    Case("one GPU, 3 hours", 15, lambda place: place.node == "n4" and 2 in place.gpus),
    NODE,
    NODE._replace(name="one node, whole nodes rest", assigns_gpus=True),
    NODE._replace(name="one node, CPU tasks", target=40, has_gpus=False),
    NODE._replace(name="one node, one account", target=170, users_count=1),
    Case("three nodes, 1 hour", 150, lambda place: place.node < "n4", HOUR_MS),
    OUTAGE,
    OUTAGE._replace(name="storage, 32 nodes", nodes_count=32, pending_count=400),
    OUTAGE._replace(name="storage, without pacing", target=0, paces=False),
    Case("healthy, 8 nodes", 0.5, length_ms=7 * HOUR_MS),
    Case("healthy, whole nodes rest", 0.5, length_ms=7 * HOUR_MS, assigns_gpus=True),
    Case("healthy, 64 nodes", 0.5, length_ms=HOUR_MS, nodes_count=64),
    Case("healthy, CPU tasks", 1.5, length_ms=7 * HOUR_MS, has_gpus=False),
]


@cache
def job(user: int, size: int, has_gpus: bool = True) -> Submit:
    resources = gpus(size) if has_gpus else gpus(0, cpu_millis=1_000 * size)
    return submit(spec(task("t", resources=resources), name="job"), project=f"p{user % 4}", by=f"u{user}")


def bug(rng: Random) -> Behaviour:
    return Behaviour(MINUTE_MS * rng.lognormvariate(0, 1.5), exit_code=1)


def arrivals(case: Case, rng: Random) -> Iterator[tuple[Submit, Behaviour]]:
    """Yield runs without end, each with what it does on healthy hardware."""
    while True:
        user = rng.randrange(case.users_count)
        [size] = rng.choices((1, 2, 8), (85, 10, 5))
        is_buggy = rng.random() < 0.2
        [count] = rng.choices((1, 3, 10, 40), (50, 25, 20, 5 if size < 8 else 0))
        for _ in range(count):
            if is_buggy or rng.random() < 0.2:
                yield job(user, size, case.has_gpus), bug(rng)
            else:
                yield job(user, size, case.has_gpus), Behaviour(MINUTE_MS * rng.lognormvariate(math.log(30), 1))


def withheld_share(state: State, has_gpus: bool) -> float:
    """Return the share of the GPUs that idle because of rests or pacing, or else that of the nodes that are closed."""
    capacity = state.capacity
    closed = [node for node in capacity.order if node.is_closed or state.is_paced]
    if not has_gpus:
        return len(closed) / len(capacity.order)
    idle_count = sum(node.whole_count for node in closed) + sum(map(len, capacity.withheld.values()))
    return idle_count / (8 * len(capacity.order))


def measure(case: Case, seed: int, policy: Policy) -> float:
    """Return the good jobs that the fault fails or, without a fault, the percentage of the time that is withheld."""
    runs = arrivals(case, Random(seed))
    rng = Random(-seed)
    lost_count = 0

    def behave(launch: Launch, usual: Behaviour) -> Behaviour:
        nonlocal lost_count
        world.feed([(world.now_ms, *next(runs))])
        if case.is_broken and 0 <= world.now_ms - HOUR_MS < case.length_ms and case.is_broken(launch.places[0]):
            lost_count += usual.exit_code == 0
            return Behaviour(rng.uniform(10_000, 30_000), exit_code=1)
        return usual

    world = World(State(UNBOUNDED, policy), behave, now_ms=1)
    hardware = {"gpu_type": "H100", "gpu_count": 8} if case.has_gpus else {"cpu_millis": 8_000}
    world.send(InventoryReported(nodes(case.nodes_count, assigns_gpus=case.assigns_gpus, **hardware)))
    world.feed([(2, *next(runs)) for _ in range(case.pending_count)])
    shares = []
    for at_ms in range(SAMPLE_MS, HOUR_MS + case.length_ms + SAMPLE_MS, SAMPLE_MS):
        world.run(at_ms)
        shares.append(withheld_share(world.state, case.has_gpus))
    return lost_count if case.is_broken else 100 * sum(shares) / len(shares)


def start_behind_bugs_ms(seed: int, policy: Policy) -> int:
    """Return when a good run starts behind 40 buggy ones of one or two users, with one or two nodes free."""
    rng = Random(seed)
    good = Behaviour(HOUR_MS)
    starts_ms = []

    def behave(launch: Launch, usual: Behaviour) -> Behaviour:
        if usual is good:
            starts_ms.append(world.now_ms)
        return usual

    world = World(State(UNBOUNDED, policy), behave, now_ms=1)
    world.send(InventoryReported(nodes(4, gpu_type="H100", gpu_count=8, assigns_gpus=rng.random() < 0.5)))
    world.feed([(2, job(rng.choice((0, 2)), 8), Behaviour(100 * HOUR_MS))] * rng.choice((3, 3, 2)))
    users = rng.choice(((0,), (0, 1), (0, 4)))
    sizes = rng.choice(((1,), (8,), (1, 2, 8)))
    failure_ms = rng.choice((2_000, 20_000, 0))
    for _ in range(40):
        failure = Behaviour(failure_ms, exit_code=1) if failure_ms else Behaviour(rng.uniform(2_000, 60_000), 1)
        world.feed([(HOUR_MS, job(rng.choice(users), rng.choice(sizes)), failure)])
    world.feed([(HOUR_MS, job(0, rng.choice(sizes)), good)])
    world.run()
    return starts_ms[0]


def main(first_seed: str = "101", count: str = "5", name: str = "") -> None:
    seeds = range(int(first_seed), int(first_seed) + int(count))
    rows = []
    for case in [case for case in CASES if name in case.name]:
        results = [measure(case, seed, Policy(pace_outages=case.paces)) for seed in seeds]
        text = ", ".join(f"{round(result, 2):g}" for result in results)
        if case.is_broken:
            text += f" good jobs lost (the first without rests: {measure(case, seeds[0], NO_RESTS):g})"
        else:
            text += "% withheld"
        rows.append((case.name, text, verdict(max(results), case.target, less=True) if case.target else ""))
    if name in (label := "a good run behind 40 buggy ones"):
        queues = range(40 * seeds.start, 40 * seeds.stop)
        delay = max(start_behind_bugs_ms(seed, Policy()) - start_behind_bugs_ms(seed, NO_RESTS) for seed in queues)
        text = f"at most {delay / MINUTE_MS:.1f} minutes later, in {len(queues)} queues"
        rows.append((label, text, verdict(delay / MINUTE_MS, 16, less=True)))
    show(rows)


if __name__ == "__main__":
    main(*sys.argv[1:])
