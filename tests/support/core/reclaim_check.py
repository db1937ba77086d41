"""Check that a project gets its guaranteed quota back.

Finding victims is a knapsack problem, so the scheduler's search may miss a few that the reference finds. Acting on the
victims that its search does find is a guarantee, which must hold for every seed.
"""

import math
import warnings
from collections.abc import Mapping, Sequence
from random import Random
from typing import Literal

from ffd.core.policy import Policy
from support import effort
from support.core.guarantee_worlds import (
    FAULTS,
    HOUR,
    MINUTE,
    NODE_GPUS,
    RESTARTS,
    Job,
    Quotas,
    Reference,
    SharedCluster,
    other_nodes,
    pool,
    random_roles,
)

PATIENCE = Policy().patience_ms
GRACE = 2 * MINUTE
SLACK = 10_000  # for searches that are left to a later cycle
MISS_RATE = 1 / 50
FALSE_ALARM_RATE = 1 / 1_000  # how often a search with exactly that miss rate may fail a check
Outcome = Literal["started", "missed", "not judged"]


def random_quotas(rng: Random, tenants: tuple[str, ...], sizes: dict[str, int]) -> Quotas:
    total, quotas = sum(sizes.values()) * NODE_GPUS, Quotas()
    for tenant in tenants:
        model = rng.choice(list(sizes))
        choices = {
            "gpus": (0.7, rng.choice((total // 4, total // 3, total // 2)), rng.choice((None, None, None, total // 4))),
            f"gpus/{model}": (0.3, sizes[model] * NODE_GPUS // 2, None),
            "cpus": (0.15, total * rng.choice((1, 4)), None),
            "pods": (0.2, rng.choice((total // 4, 1_000)), rng.choice((None, 0))),
        }
        limits = {name: (nominal, borrow) for name, (odds, nominal, borrow) in choices.items() if rng.random() < odds}
        if limits:
            quotas[tenant] = limits
    return quotas


def random_gang(rng: Random, project: str, models: list[str], max_nodes: int) -> Job:
    gpus = rng.choice((1, 1, 2, 4, 8))
    topology = rng.choice(("any", "any", "any", "compact", "same-rack", "same-node"))
    nodes = {"same-node": 1, "same-rack": min(4, max_nodes)}.get(topology, max_nodes)
    replicas = rng.randint(1, rng.randint(1, nodes) * NODE_GPUS // gpus)
    cpus, model = rng.choice((0, gpus, 4 * gpus)), rng.choice(("", *models))
    return Job(project, gpus, replicas, cpus=cpus, model=model, topology=topology)


def with_random_roles(rng: Random, job: Job, models: list[str]) -> Job:
    if job.topology in ("compact", "same-node"):
        job.topology, job.replicas = rng.choice(("any", "same-node")), 1
    job.other_roles = random_roles(rng, job, models)
    return job


def check_reclaim(seed: int, has_faults: bool, has_roles: bool, kinds: tuple[str, ...] = FAULTS) -> Outcome:
    """Fill a random cluster, then submit a gang. The seed is judged if the reference finds victims for the gang.

    With `has_faults`, nodes and GPUs fail and the daemon restarts before the gang arrives, so that some of the jobs in
    its way are recovering. With `has_roles`, the gang and some other jobs have unequal roles.
    """
    rng = Random(seed)
    scale = rng.choice((1, 2, 2, 4, 4, 3 if has_roles else 12))
    sizes = {
        model: scale * rng.randint(1, 3)
        for model in rng.sample(("H100", "MI300X" if has_roles else "A100", "L4"), rng.randint(1, 3))
    }
    projects = rng.choice((("a", "b"), ("a", "b", "c"), ("org/a", "org/b", "c"), ("org/a", "org/b", "lab/c", "org")))
    parents = tuple(tenant for tenant in ("org", "lab") if len(projects[0]) > 1 and rng.random() < 0.5)
    quotas = random_quotas(rng, tuple(dict.fromkeys((*projects, *parents))), sizes)
    owner, total = projects[0], sum(sizes.values()) * NODE_GPUS
    quotas.setdefault(owner, {"gpus": (total // 2, None)})
    nodes = [node for model, count in sizes.items() for node in pool(count, model)]
    cluster = SharedCluster(nodes + other_nodes(rng) if has_roles else nodes, quotas, has_faults=has_faults)
    gang_odds, demand = max(rng.choice((0, 0.05, 0.3)), 0.3 * has_faults), 0
    for project in projects[1:] if has_faults else ():
        grace_ms = GRACE if kinds == RESTARTS else 0  # Only a job with a checkpoint gets a timed hold.
        cluster.submit(0, Job(project, NODE_GPUS, 2, topology=rng.choice(("any", "same-rack")), grace_ms=grace_ms))
    while demand < total * 1.1:
        project = rng.choice((*projects[1:] * 4, owner, "guest"))
        if rng.random() < 0.08:
            job = Job(project, gpus=0, cpus=rng.choice((8, 32)))
        elif rng.random() < gang_odds and project != owner:
            job = random_gang(rng, project, list(sizes), min(2, *sizes.values()))
        else:
            job = Job(project, cpus=rng.choice((0, 1)))
        if has_roles and project != owner and rng.random() < (0.5 if job.replicas > 1 else 0.1):
            job = with_random_roles(rng, job, list(sizes))
        job.grace_ms, job.declared_ms = rng.choice((0, GRACE)), rng.choice((0, job.run_ms + 1))
        cluster.submit(rng.randrange(HOUR), job)
        demand += sum(role.gpus for role in job.ranks)
    for at_ms in range(3 * HOUR, 4 * HOUR, 3 * MINUTE):  # These look as if they were always about to end.
        cluster.submit(at_ms + 1, Job("guest", run_ms=4 * MINUTE, declared_ms=5 * MINUTE))
    for minutes in (50, 35, 20) if has_faults else ():
        cluster.run(3 * HOUR - minutes * MINUTE)
        cluster.inject_fault(rng, kinds)
    cluster.run(3 * HOUR)
    if any(job.project == owner and not job.nodes for job in cluster.jobs):
        return "not judged"  # The owner's earlier jobs would use its quota first.
    gang = random_gang(rng, owner, list(sizes), max(1, min(sizes.values()) // rng.choice((1, 2, 2))))
    gang = with_random_roles(rng, gang, list(sizes)) if has_roles else gang
    reference = Reference(cluster)
    if not all(any(node.gpu_type == model for node in cluster.nodes) for model in sizes):
        return "not judged"
    if any(reference.fits(gang, model) for model in sizes) or not reference.can_reclaim(gang, rng):
        return "not judged"
    cluster.submit(3 * HOUR, gang)
    cluster.run(3 * HOUR + PATIENCE + GRACE + SLACK, or_start_of=gang)
    if gang.starts:
        return "started"
    assert gang not in cluster.about_to_preempt(), f"seed {seed}: {gang} was forgotten on {sizes} with {quotas}"
    return "missed"


def allowed_misses_count(seeds_count: int) -> int:
    """Return the most misses that chance explains, by a one-sided binomial test. For example, allow 5 of 50 seeds."""
    probability = 0.0
    for count in range(seeds_count):
        probability += math.comb(seeds_count, count) * MISS_RATE**count * (1 - MISS_RATE) ** (seeds_count - count)
        if probability >= 1 - FALSE_ALARM_RATE:
            return count
    return seeds_count


def check_fixed_seeds(
    fixed: Sequence[int], *, has_faults: bool, has_roles: bool = False, kinds: tuple[str, ...] = FAULTS
) -> None:
    """Check that the search misses none of the fixed seeds."""
    outcomes = {seed: check_reclaim(seed, has_faults, has_roles, kinds) for seed in effort.seeds(fixed, fresh=0)}
    assert "missed" not in outcomes.values(), outcomes
    if effort.level != "quick":
        judged_count = list(outcomes.values()).count("started")
        assert judged_count >= len(fixed) / 8, "too few of the random clusters need a reclaim"


def check_miss_rate(outcomes: Mapping[int, Outcome]) -> None:
    """Check that the misses of fresh seeds are in line with `MISS_RATE`. This needs hundreds of seeds to tell."""
    judged_count = sum(outcome != "not judged" for outcome in outcomes.values())
    missed = sorted(seed for seed, outcome in outcomes.items() if outcome == "missed")
    summary = f"the victim search missed {len(missed)} of {judged_count} judged seeds: {missed}"
    if missed:
        with warnings.catch_warnings(action="always"):  # pytest shows warnings even if the test passes
            warnings.warn(summary, stacklevel=2)
    assert len(missed) <= allowed_misses_count(judged_count), summary
