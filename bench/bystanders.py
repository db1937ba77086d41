"""Count the good jobs that one fault fails, and what rests cost a healthy cluster, in the real core on a virtual clock.

Twelve users in four projects keep 150 separate runs without `retry` pending on eight nodes of eight GPUs. They submit
batches of 1 to 40 runs, mostly of one GPU. A fifth of the batches fail throughout, and so does a fifth of the other
jobs, after a median of a minute. A good job takes a median of 30 minutes. A fault begins after an hour, and fails each
new job in 10 to 30 seconds. The baseline has no rests (`quarantine_ms = 0`). The scheduler looks at the runs' names,
so the main cases are measured with one name for all runs, with a name for each batch, and with a name for each run.

The second table has the minutes that rests add to a good run's wait behind 6, 20 and 40 buggy runs. They share the only
free node, and fail in 2 to 60 seconds, while the first user's pipeline of 20-minute stages works on another node.

    python -m bench.bystanders [FIRST_SEED [SEEDS_COUNT [PART_OF_A_LABEL]]]
"""

import math
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import count, product
from random import Random
from typing import NamedTuple

from bench.table import show, verdict
from ffd.core import events as ev
from ffd.core.commands import Submit
from ffd.core.effects import Launch
from ffd.core.model import Node, Place
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported
from ffd.core.state.apply import State
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, World
from ffd.testing.builders import gpus, nodes, spec, submit, task

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
SAMPLE_MS = 10_000
NO_RESTS = Policy(quarantine_ms=0, pace_outages=False)
NAMINGS = {"one name": "job", "a name per batch": "job-{batch}", "a name per run": "job-{batch}-{run}"}
BUGGY_COUNTS = (6, 20, 40)

Row = tuple[str, str, str]  # label, result and verdict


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
    naming: str = "one name"  # a key of NAMINGS


class Queue(NamedTuple):
    """Buggy runs of one, two or three users, followed by a good run of the first."""

    name: str
    target: float  # added minutes; 0 for none
    users_counts: tuple[int, ...]
    names: tuple[tuple[str, str], ...]  # alternatives for the name of the buggy runs and that of the good one


def with_each_naming(case: Case) -> list[Case]:
    return [case._replace(name=f"{case.name}, {naming}", naming=naming) for naming in NAMINGS]


NODE = Case("one node, 3 hours", 100, lambda place: place.node == "n4")
OUTAGE = Case("storage, 30 minutes", 110, lambda place: True, HOUR_MS // 2)
CASES = [
    *with_each_naming(Case("one GPU, 3 hours", 15, lambda place: place.node == "n4" and 2 in place.gpus)),
    *with_each_naming(NODE),
    *with_each_naming(NODE._replace(name="one node, 12 hours", length_ms=12 * HOUR_MS)),
    NODE._replace(name="one node, 12 hours, four users", target=150, length_ms=12 * HOUR_MS, users_count=4),
    NODE._replace(name="one node, whole nodes rest", assigns_gpus=True),
    NODE._replace(name="one node, CPU tasks", target=55, has_gpus=False),
    *with_each_naming(NODE._replace(name="one node, one account", target=250, users_count=1)),
    Case("three nodes, 1 hour", 150, lambda place: place.node < "n4", HOUR_MS),
    *with_each_naming(OUTAGE),
    OUTAGE._replace(name="storage, 32 nodes", nodes_count=32, pending_count=400),
    OUTAGE._replace(name="storage, without pacing", target=0, paces=False),
    *with_each_naming(Case("healthy, 8 nodes", 0.5, length_ms=7 * HOUR_MS)),
    Case("healthy, whole nodes rest", 0.5, length_ms=7 * HOUR_MS, assigns_gpus=True),
    Case("healthy, 64 nodes", 0.5, length_ms=HOUR_MS, nodes_count=64),
    Case("healthy, CPU tasks", 1.5, length_ms=7 * HOUR_MS, has_gpus=False),
]
OTHER_NAME = (("eval", "good"),)
NO_TELLING_NAME = (("eval", "eval"), ("eval-{run}", "good"))
QUEUES = [
    Queue("queue, another name, one or two users", 2, (1, 2), OTHER_NAME),
    Queue("queue, another name, three users", 2, (3,), OTHER_NAME),
    Queue("queue, same name or all different, one or two users", 16, (1, 2), NO_TELLING_NAME),
    Queue("queue, same name or all different, three users", 0, (3,), NO_TELLING_NAME),
]


@lru_cache(1_000)
def job(user: int, size: int, has_gpus: bool = True, name: str = "job") -> Submit:
    resources = gpus(size) if has_gpus else gpus(0, cpu_millis=1_000 * size)
    return submit(spec(task("t", resources=resources), name=name), project=f"p{user % 4}", by=f"u{user}")


def bug(rng: Random) -> Behaviour:
    return Behaviour(MINUTE_MS * rng.lognormvariate(0, 1.5), exit_code=1)


def arrivals(case: Case, rng: Random) -> Iterator[tuple[Submit, Behaviour]]:
    """Yield runs without end, each with what it does on healthy hardware."""
    for batch in count():
        user = rng.randrange(case.users_count)
        [size] = rng.choices((1, 2, 8), (85, 10, 5))
        is_buggy = rng.random() < 0.2
        [runs_count] = rng.choices((1, 3, 10, 40), (50, 25, 20, 5 if size < 8 else 0))
        for run in range(runs_count):
            command = job(user, size, case.has_gpus, NAMINGS[case.naming].format(batch=batch, run=run))
            if is_buggy or rng.random() < 0.2:
                yield command, bug(rng)
            else:
                yield command, Behaviour(MINUTE_MS * rng.lognormvariate(math.log(30), 1))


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


def lost_in_small_outage(seed: int, policy: Policy) -> int:
    """Return how many of three users' 36 runs fail in the first minute of an outage of four nodes.

    The third user has a running job, so fair share puts her last.
    """
    rng = Random(seed)
    ended = []
    world = World(
        State(UNBOUNDED, policy),
        lambda launch, usual: usual,
        now_ms=1,
        keep=lambda at_ms, decision: ended.extend(e for e in decision.events if isinstance(e, ev.WorkflowEnded)),
    )
    world.send(InventoryReported(nodes(4, gpu_type="H100", gpu_count=8)))
    world.feed([(2, job(2, 8), Behaviour(100 * HOUR_MS))])
    world.feed([(HOUR_MS, job(run % 3, 8), Behaviour(rng.uniform(200, 2_000), exit_code=1)) for run in range(36)])
    world.run(HOUR_MS + MINUTE_MS)
    return len(ended)


def start_beside_pipeline_ms(
    seed: int, policy: Policy, users_count: int, names: tuple[str, str], buggy_count: int
) -> int:
    """Return when a good run starts behind buggy ones on the only free node, while its user's pipeline works."""
    rng = Random(seed)
    good = Behaviour(HOUR_MS)
    starts_ms = []

    def behave(launch: Launch, usual: Behaviour) -> Behaviour:
        if usual is good:
            starts_ms.append(world.now_ms)
        return usual

    def run(name: str, user: int) -> Submit:
        return submit(spec(task("t", resources=gpus(8, "H100")), name=name), by=f"u{user}")

    world = World(State(UNBOUNDED, policy), behave, now_ms=1)
    hardware = {"gpu_count": 8, "assigns_gpus": rng.random() < 0.5}
    models = ("A100", "H100", "H100")
    world.send(InventoryReported(tuple(Node(f"n{k}", model, **hardware) for k, model in enumerate(models))))
    world.feed([(2, run("service", 9), Behaviour(1_000 * HOUR_MS))])  # With one H100 node, no run could overtake.
    stage = gpus(8, "A100")
    stages = [task(f"s{index}", f"s{index - 1}" if index else (), resources=stage) for index in range(250)]
    world.feed([(2, submit(spec(*stages, name="pipeline"), by="u0"), Behaviour(20 * MINUTE_MS))])
    at_ms = HOUR_MS + rng.randrange(20 * MINUTE_MS)
    for index in range(buggy_count):
        failure = Behaviour(rng.uniform(2_000, 60_000), exit_code=1)
        world.feed([(at_ms, run(names[0].format(run=index), index % users_count), failure)])
    world.feed([(at_ms, run(names[1], 0), good)])
    while not starts_ms:
        at_ms += HOUR_MS
        world.run(at_ms)
    return starts_ms[0]


def added_minutes(queue: Queue, buggy_count: int, seeds: range) -> float:
    """Return the most minutes that rests add to the good run's wait in any variant of a queue."""
    delays_ms = [
        start_beside_pipeline_ms(seed, Policy(), users_count, names, buggy_count)
        - start_beside_pipeline_ms(seed, NO_RESTS, users_count, names, buggy_count)
        for seed, users_count, names in product(seeds, queue.users_counts, queue.names)
    ]
    return max(0, *delays_ms) / MINUTE_MS


def fault_rows(seeds: range, part: str) -> Iterator[Row]:
    for case in [case for case in CASES if part in case.name]:
        results = [measure(case, seed, Policy(pace_outages=case.paces)) for seed in seeds]
        text = ", ".join(f"{round(result, 2):g}" for result in results)
        text += " good jobs lost" if case.is_broken else "% withheld"
        if case.is_broken and case.naming == "one name":
            text += f" (the first without rests: {measure(case, seeds[0], NO_RESTS):g})"
        yield case.name, text, verdict(max(results), case.target, less=True) if case.target else ""
    if part in (label := "storage, 4 nodes, first minute"):
        counts = [lost_in_small_outage(seed, Policy()) for seed in seeds]
        text = f"{', '.join(map(str, counts))} of 36 lost (without rests: {lost_in_small_outage(seeds[0], NO_RESTS)})"
        yield label, text, verdict(max(counts), 20, less=True)


def queue_rows(seeds: range, part: str) -> Iterator[Row]:
    for queue in [queue for queue in QUEUES if part in queue.name]:
        minutes = [added_minutes(queue, buggy_count, seeds) for buggy_count in BUGGY_COUNTS]
        text = ", ".join(f"{each:.0f}" for each in minutes) + " minutes later"
        yield queue.name, text, verdict(max(minutes), queue.target, less=True) if queue.target else ""
    if part in (label := "queue, 40 buggy runs of random sizes"):
        queues = range(40 * seeds.start, 40 * seeds.stop)
        delay = max(start_behind_bugs_ms(seed, Policy()) - start_behind_bugs_ms(seed, NO_RESTS) for seed in queues)
        text = f"at most {delay / MINUTE_MS:.1f} minutes later, in {len(queues)} queues"
        yield label, text, verdict(delay / MINUTE_MS, 16, less=True)


def main(first_seed: str = "7001", seeds_count: str = "5", part: str = "") -> None:
    seeds = range(int(first_seed), int(first_seed) + int(seeds_count))
    for table in (fault_rows, queue_rows):
        if rows := list(table(seeds, part)):
            show(rows)
            print()


if __name__ == "__main__":
    main(*sys.argv[1:])
