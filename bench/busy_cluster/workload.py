"""Draw the runs and the node faults of a busy cluster. They depend only on the scenario and the seed.

All figures are assumptions, of the order of the published summaries of Philly, Helios and Acme.

* Twelve teams of three users have nominal quotas that add up to 90% of the nodes, and may borrow. A team's demand
  follows its quota, and changes by the week and by the time of day.
* `KINDS` divides the offered GPU-hours. Durations are lognormal for each name, and again for each run. A fifth of the
  runs have a new name, and a quarter have a time limit, which they never reach.
* A task that saves declares `checkpoint`, and saves every 30 minutes but not when it is stopped. With `long_jobs_save`,
  every task of over eight hours saves. Shells and services have `preemptible: false`.
* A quarter of the runs fail after about a minute in every attempt. Users cancel 8% once they have seen enough, and any
  run in which a task has waited for about three days. One run in twenty is urgent, and one in ten has a low priority.
* A node is lost every 50 node-days for about eight hours, and two of 32 nodes are drained each week for four hours.
"""

import math
from collections.abc import Iterator
from itertools import accumulate, count
from random import Random
from typing import NamedTuple

from ffd.core.commands import Drain, Submit, Uncordon
from ffd.core.model import Node
from ffd.core.spec import Checkpoint, Retry, Timeouts
from ffd.simulate.engine import TimedInput
from ffd.simulate.node_failures import NodeFailures, inventory_reports
from ffd.testing.builders import from_yaml, gpus, spec, submit, task

MINUTE_MS, HOUR_MS, DAY_MS, WEEK_MS = 60_000, 3_600_000, 86_400_000, 604_800_000
NODE_GPUS = 8
SAVE_MS = 30 * MINUTE_MS
LONG_JOB_MS = 8 * HOUR_MS
QUOTA_SHARES = {f"team{index:02}": nodes / 32 for index, nodes in enumerate((8, 4, 3, 3, 2, 2, 2, 1, 1, 1, 1, 1))}
USERS_COUNT = 3  # in each team
NAMES_COUNT = 2  # the recurring names of each user for each kind of work
NAME_SIGMA, RUN_SIGMA, ITEM_SIGMA = 1.0, 0.6, 0.3
PRIORITIES = {500: 85, 700: 5, 300: 10}
DEFAULTS = from_yaml("tasks: {t: {run: train, checkpoint: true}}")  # those of the release that is measured


class Scenario(NamedTuple):
    load: float = 0.95  # the offered GPU-hours, as a share of the capacity
    days: float = 8  # including the warm-up
    nodes: int = 32
    long_jobs_save: bool = False

    @property
    def end_ms(self) -> int:
        return round(self.days * DAY_MS)


class Kind(NamedTuple):
    name: str
    share: float  # of the offered GPU-hours
    sizes: dict[int, int]  # GPUs -> weight
    median_hours: float
    save_share: float  # of the names
    retry_share: float
    item_counts: tuple[int, ...] = (1,)
    stages_count: int = 1
    max_hours: int = 96
    is_preemptible: bool = True


KINDS = (
    Kind("gang", 0.36, {16: 50, 32: 30, 64: 20}, 5, save_share=1, retry_share=0.6),
    Kind("node", 0.20, {8: 1}, 2, save_share=0.5, retry_share=0.3),
    Kind("sweep", 0.15, {1: 80, 2: 20}, 1, save_share=0.2, retry_share=0.4, item_counts=(8, 16, 32, 64)),
    Kind("small", 0.14, {1: 60, 2: 25, 4: 15}, 1, save_share=0.2, retry_share=0.2),
    Kind("pipeline", 0.11, {1: 30, 4: 40, 8: 30}, 1, save_share=0.3, retry_share=0.6, stages_count=3),
    Kind("shell", 0.02, {1: 1}, 2, save_share=0, retry_share=0, max_hours=12, is_preemptible=False),
    Kind("service", 0.02, {1: 70, 2: 30}, 48, save_share=0, retry_share=1, max_hours=168, is_preemptible=False),
)


class Program(NamedTuple):
    """What the runs of one name have in common."""

    name: str
    median_ms: float
    saves: bool
    retries: bool


class Run(NamedTuple):
    command: Submit
    gpus_count: int  # of each item
    durations_ms: dict[str, list[int]]  # by task and item
    saving_tasks: frozenset[str]
    fails_after_ms: int  # 0 if the program has no bug
    cancel_after_ms: int  # from its first start; 0 if its user lets it finish
    max_wait_ms: int
    offered_gpu_ms: float


def nominal_gpus(scenario: Scenario) -> dict[str, int]:
    return {team: round(share * scenario.nodes * NODE_GPUS) for team, share in QUOTA_SHARES.items()}


def draw_runs(scenario: Scenario, seed: int) -> list[TimedInput]:
    """Return the submissions in order, each tagged with its `Run`. Each kind of work offers its share of the load."""
    slots = [(team, hour) for team in QUOTA_SHARES for hour in range(math.ceil(scenario.end_ms / HOUR_MS))]
    demand = list(accumulate(_demand(seed, team, hour) for team, hour in slots))
    submissions: list[TimedInput] = []
    for kind in KINDS:
        rng = Random(f"{seed} {kind.name}")
        left_gpu_ms = kind.share * scenario.load * scenario.nodes * NODE_GPUS * scenario.end_ms
        for number in count():
            [(team, hour)] = rng.choices(slots, cum_weights=demand)
            user = f"{team}-user{rng.randrange(USERS_COUNT)}"
            suffix = f"new{number}" if rng.random() < 0.2 else rng.randrange(NAMES_COUNT)
            program = _draw_program(kind, f"{kind.name}-{user}-{suffix}", seed)
            run = _draw_run(kind, program, team, user, rng, scenario)
            if left_gpu_ms < run.offered_gpu_ms / 2:
                break
            left_gpu_ms -= run.offered_gpu_ms
            submissions.append((hour * HOUR_MS + rng.randrange(2, HOUR_MS), run.command, run))
    return sorted(submissions, key=lambda submission: submission[0])


def _demand(seed: int, team: str, hour: int) -> float:
    weekly = Random(f"{seed} {team} {hour * HOUR_MS // WEEK_MS}").lognormvariate(0, 0.5)
    daily = 1 + 0.6 * math.sin(2 * math.pi * hour / 24)
    return QUOTA_SHARES[team] * weekly * daily


def _draw_program(kind: Kind, name: str, seed: int) -> Program:
    rng = Random(f"{seed} {name}")
    median_ms = kind.median_hours * HOUR_MS * rng.lognormvariate(0, NAME_SIGMA)
    return Program(name, median_ms, rng.random() < kind.save_share, rng.random() < kind.retry_share)


def _draw_run(kind: Kind, program: Program, team: str, user: str, rng: Random, scenario: Scenario) -> Run:
    [gpus_count] = rng.choices(list(kind.sizes), list(kind.sizes.values()))
    items_count = rng.choice(kind.item_counts)
    limit_factor = rng.uniform(1.2, 4) if rng.random() < 0.25 else 0
    tasks = []
    durations_ms: dict[str, list[int]] = {}
    for stage in range(kind.stages_count):
        typical_ms = program.median_ms * rng.lognormvariate(0, RUN_SIGMA)
        spread = ITEM_SIGMA if items_count > 1 else 0
        drawn_ms = [typical_ms * rng.lognormvariate(0, spread) for _ in range(items_count)]
        durations_ms[f"t{stage}"] = [round(min(each, kind.max_hours * HOUR_MS)) for each in drawn_ms]
        longest_ms = max(durations_ms[f"t{stage}"])
        saves = program.saves or (scenario.long_jobs_save and kind.is_preemptible and longest_ms > LONG_JOB_MS)
        retry = DEFAULTS.tasks[0].retry if saves else Retry()
        if program.retries:
            retry = Retry(max_count=2)
        tasks.append(
            task(
                f"t{stage}",
                f"t{stage - 1}" if stage else (),
                resources=gpus(min(gpus_count, NODE_GPUS)),
                replicas=max(1, gpus_count // NODE_GPUS),
                foreach=tuple(range(items_count)) if items_count > 1 else None,
                retry=retry,
                checkpoint=Checkpoint() if saves else None,
                timeouts=Timeouts(run_ms=math.ceil(limit_factor * longest_ms / SAVE_MS) * SAVE_MS),
                preemptible=kind.is_preemptible,
            )
        )

    [priority] = rng.choices(list(PRIORITIES), list(PRIORITIES.values()))
    is_buggy = rng.random() < 0.25
    done_share = rng.random() if rng.random() < 0.08 else 1
    length_ms = sum(map(max, durations_ms.values()))
    work_gpu_ms = gpus_count * sum(map(sum, durations_ms.values()))
    document = spec(*tasks, name=program.name, fail_fast=DEFAULTS.fail_fast)
    return Run(
        command=submit(document, project=team, by=user, priority=priority),
        gpus_count=gpus_count,
        durations_ms=durations_ms,
        saving_tasks=frozenset(each.name for each in tasks if each.checkpoint is not None),
        fails_after_ms=math.ceil(MINUTE_MS * rng.lognormvariate(0, 0.7)) if is_buggy else 0,
        cancel_after_ms=math.ceil(done_share * length_ms) if done_share < 1 else 0,
        max_wait_ms=round(rng.uniform(2.5, 3.5) * DAY_MS),
        offered_gpu_ms=0 if is_buggy else done_share * work_gpu_ms,
    )


def draw_losses(scenario: Scenario, seed: int, nodes: tuple[Node, ...]) -> Iterator[TimedInput]:
    failures = NodeFailures(mtbf_ms=50 * DAY_MS, repair_ms=8 * HOUR_MS, checkpoint_every_ms=SAVE_MS, seed=seed)
    return inventory_reports(failures, nodes, 1, scenario.end_ms)


def draw_drains(scenario: Scenario, seed: int, nodes: tuple[Node, ...]) -> list[TimedInput]:
    rng = Random(f"{seed} drains")
    commands: list[TimedInput] = []
    at_ms = 0
    while (at_ms := at_ms + round(rng.expovariate(len(nodes) / (16 * WEEK_MS)))) < scenario.end_ms:
        names = (rng.choice(nodes).name,)
        commands += [(at_ms, Drain(nodes=names), None), (at_ms + 4 * HOUR_MS, Uncordon(nodes=names), None)]
    return sorted(commands, key=lambda command: command[0])
