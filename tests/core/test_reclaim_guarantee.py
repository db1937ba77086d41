"""Test that a tenant gets its nominal quota back promptly, whenever preempting borrowers can make room for its gang."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import pytest
from guarantee_worlds import (
    DAY,
    HOUR,
    MINUTE,
    NODE_GPUS,
    Job,
    Quotas,
    Reference,
    SharedCluster,
    other_nodes,
    pool,
    random_roles,
)

from ffd.core._policy import Policy

PATIENCE = Policy().patience_ms
GRACE = 2 * MINUTE
SLACK = 10_000  # for searches that are left to a later cycle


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


def check_reclaim(seed: int, has_faults: bool, has_roles: bool) -> bool:
    """Fill a random cluster, then submit a gang. Return whether the reference found that it must start.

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
        cluster.submit(0, Job(project, NODE_GPUS, 2, topology=rng.choice(("any", "same-rack"))))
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
        cluster.inject_fault(rng)
    cluster.run(3 * HOUR)
    if any(job.project == owner and not job.nodes for job in cluster.jobs):
        return False  # The owner's earlier jobs would use its quota first.
    gang = random_gang(rng, owner, list(sizes), max(1, min(sizes.values()) // rng.choice((1, 2, 2))))
    gang = with_random_roles(rng, gang, list(sizes)) if has_roles else gang
    reference = Reference(cluster)
    if not all(any(node.gpu_type == model for node in cluster.nodes) for model in sizes):
        return False
    if any(reference.fits(gang, model) for model in sizes) or not reference.can_reclaim(gang, rng):
        return False
    cluster.submit(3 * HOUR, gang)
    cluster.run(3 * HOUR + PATIENCE + GRACE + SLACK, or_start_of=gang)
    assert gang.starts, f"seed {seed}: {gang} did not start on {sizes} with {quotas}"
    return True


@pytest.mark.parametrize("has_roles", [False, True], ids=["equal", "roles"])
@pytest.mark.parametrize(
    ("seeds", "has_faults"),
    [
        pytest.param(range(20), False, id="quick"),
        pytest.param(range(8), True, id="quick with faults"),
        pytest.param(range(20, 1_500), False, id="many", marks=pytest.mark.slow),
        pytest.param(range(8, 600), True, id="many with faults", marks=pytest.mark.slow),
    ],
)
def test_gang_starts_whenever_the_reference_finds_victims(
    seeds: Sequence[int], has_faults: bool, has_roles: bool
) -> None:
    seeds = seeds[: len(seeds) // 2] if has_roles else seeds  # These take longer.
    assert sum(check_reclaim(seed, has_faults, has_roles) for seed in seeds) >= len(seeds) // (8 if has_faults else 5)


def test_gang_with_roles_reclaims_small_victims_before_the_large_one_that_ends_the_borrowing() -> None:
    assert check_reclaim(168, has_faults=False, has_roles=True)


def own(amount: int, resource: str = "gpus") -> dict[str, tuple[int, int | None]]:
    return {resource: (amount, None)}


def wait_of(cluster: SharedCluster, at_ms: int, gang: Job) -> int:
    cluster.submit(at_ms, gang)
    cluster.run(at_ms + 2 * DAY, or_start_of=gang)
    return gang.starts[0] - at_ms if gang.starts else 2 * DAY


def preempted(cluster: SharedCluster) -> list[Job]:
    return [job for job in cluster.jobs if job.stops]


def test_whole_node_is_reclaimed_from_small_jobs_of_mixed_ages() -> None:
    cluster = SharedCluster(pool(32), {"a": own(128), "b": own(128)})
    for k in range(256):
        cluster.submit(0, Job("b", run_ms=(600 + k * 97 % 256 * 20) * 1_000))
        cluster.submit(1_000, Job("b"))
    assert wait_of(cluster, 3 * HOUR, Job("a", gpus=8)) == 0
    assert len(preempted(cluster)) == 8


def test_victims_count_does_not_limit_reclaim() -> None:
    cluster = SharedCluster(pool(16), {"a": {"gpus": (128, 0)}})
    for _ in range(128):
        cluster.submit(0, Job("b"))
    assert wait_of(cluster, HOUR, Job("a", gpus=8, replicas=9)) == 0
    assert len(preempted(cluster)) == 72


@pytest.mark.parametrize(
    "quotas",
    [
        {"a": own(8, "gpus/H100"), "b": own(8, "gpus/H100")},
        {"a": own(8, "gpus/H100") | own(16), "b": own(8, "gpus/H100") | own(16)},
        {"a": own(8), "b": own(8) | {"pods": (1_000, 0)}},
        {"a": own(8), "b": {"pods": (1_000, 0)}},
        {"a": own(8), "b": {"cpus": (1_000, 0)}},
        {"org/a": own(8)},
    ],
    ids=["model", "model-and-total", "extra-limit", "only-pods", "only-cpus", "parent-without-quota"],
)
def test_reclaim_works_with_any_mix_of_quotas(quotas: Quotas) -> None:
    cluster = SharedCluster(pool(2) + pool(2, "A100"), quotas, check=1)
    for _ in range(2):
        cluster.submit(0, Job("b", gpus=8, cpus=1, model="H100"))
    gang = Job(next(iter(quotas)), gpus=8, cpus=1, model="H100")
    assert wait_of(cluster, HOUR, gang) == 0
    cluster.run(DAY)
    assert [len(job.stops) for job in preempted(cluster)] == [1] and not gang.stops


@pytest.mark.parametrize(("etl", "wait_ms"), [({}, 0), ({"etl": own(128, "cpus")}, 11 * HOUR)])
def test_cpu_only_tasks_yield_to_guaranteed_gpus_unless_they_are_guaranteed_too(etl: Quotas, wait_ms: int) -> None:
    cluster = SharedCluster(pool(2), {"a": {"gpus": (16, 0)}, **etl}, check=1)
    for _ in range(8):
        cluster.submit(0, Job("etl", gpus=0, cpus=16, run_ms=12 * HOUR))
    assert wait_of(cluster, HOUR, Job("a", gpus=8, cpus=16)) == wait_ms
    assert len(preempted(cluster)) == (0 if wait_ms else 1)


def test_operator_caps_the_grace_period_of_a_victim() -> None:
    cluster = SharedCluster(pool(1), {"a": own(8)}, Policy(max_grace_ms=5 * MINUTE), check=1)
    cluster.submit(0, Job("b", gpus=8, grace_ms=30 * DAY))
    assert wait_of(cluster, HOUR, Job("a", gpus=8)) == 5 * MINUTE


def test_patience_ends_although_the_borrower_always_seems_about_to_finish() -> None:
    """The borrower is expected to take a minute, so it is overdue. No other input arrives to wake the scheduler."""
    cluster = SharedCluster(pool(1), {"a": own(8)}, check=1)
    for k in range(4):
        cluster.submit(k * MINUTE, Job("b", gpus=8, run_ms=MINUTE, name="daily"))
    cluster.submit(5 * MINUTE, Job("b", gpus=8, name="daily"))
    assert 0 < wait_of(cluster, 7 * MINUTE, Job("a", gpus=8)) <= PATIENCE


def test_gang_reclaims_from_behind_an_equal_request_that_may_not() -> None:
    """`first` has the lower share, but its gang exceeds its quota. `a` becomes entitled when its first job ends."""
    cluster = SharedCluster(pool(3), {"first": own(4), "a": own(12)}, check=1)
    cluster.submit(0, Job("a", gpus=4))
    cluster.submit(0, Job("a", gpus=2, run_ms=2 * HOUR))
    for _ in range(2):
        cluster.submit(1, Job("b", gpus=8))
    cluster.submit(2, Job("first", gpus=8))
    assert wait_of(cluster, HOUR, Job("a", gpus=8)) == HOUR


def test_reservation_of_a_borrower_does_not_hold_back_a_guaranteed_gang() -> None:
    cluster = SharedCluster(pool(2), {"big": own(4), "a": own(12)}, check=1)
    cluster.submit(0, Job("a", gpus=4, declared_ms=31 * DAY))
    cluster.submit(1, Job("big", gpus=8, replicas=2))
    assert wait_of(cluster, HOUR, Job("a", gpus=8)) <= PATIENCE


def test_borrower_is_not_pushed_below_its_nominal_quota_by_more_than_one_gang() -> None:
    cluster = SharedCluster(pool(1), {"a": own(8), "b": own(4)}, check=1)
    for _ in range(8):
        cluster.submit(0, Job("b"))
    assert wait_of(cluster, HOUR, Job("a", gpus=8)) == 2 * DAY
    assert not preempted(cluster)


@pytest.mark.parametrize("quotas", [{}, {"org": {"gpus": (32, 0)}}], ids=["capacity", "pool"])
def test_equal_gangs_reclaim_at_the_same_time(quotas: Quotas) -> None:
    """Each victim uses its whole grace period. The last four gangs exceed their tenant's quota."""
    cluster = SharedCluster(pool(4), {"org/a": own(12), "org/c": own(4), **quotas}, check=3)
    for _ in range(32):
        cluster.submit(0, Job("org/b", grace_ms=10 * MINUTE))
    gangs = [cluster.submit(HOUR, Job(project)) for project in ["org/c"] * 4 + ["org/a"] * 16]
    cluster.run(DAY)
    assert all(gang.starts[0] <= HOUR + 10 * MINUTE + SLACK for gang in gangs[:16])
    assert sum(len(job.stops) for job in cluster.jobs) == 16


def test_weakly_covered_gang_spares_a_victim_whose_tenant_could_then_reclaim() -> None:
    """The job of `b` is cheaper to stop, but its pending job would then be within its quota, and would preempt `a`."""
    cluster = SharedCluster(pool(2), {"a": own(100, "pods"), "b": own(4)}, check=1)
    older = cluster.submit(0, Job("guest", gpus=8))
    cluster.submit(HOUR, Job("b", gpus=5))
    cluster.submit(HOUR + 1, Job("b", gpus=4))
    assert wait_of(cluster, 2 * HOUR, Job("a", gpus=8)) == 0
    assert preempted(cluster) == [older]


@pytest.mark.parametrize("order", ["fair", "fifo", "sjf"])
@pytest.mark.parametrize("fields", [{"project": "a"}, {"project": "b", "priority": 600}], ids=["reclaim", "priority"])
def test_victim_does_not_take_back_the_nodes_from_an_equal_request(order: str, fields: dict) -> None:
    cluster = SharedCluster(pool(2), {"a": own(16)}, Policy(order=order), check=1)
    victim = cluster.submit(0, Job("b", gpus=8, replicas=2))
    assert wait_of(cluster, HOUR, Job(gpus=8, replicas=2, **fields)) == 0
    cluster.run(DAY)
    assert len(victim.stops) == len(victim.starts) == 1


@pytest.mark.parametrize("order", ["fair", "fifo", "sjf"])
def test_first_victim_to_stop_does_not_take_back_the_freed_quota(order: str) -> None:
    cluster = SharedCluster(pool(4), {"a": {"gpus": (8, 0)}}, Policy(order=order), check=1)
    victims = [cluster.submit(0, Job("a", gpus=4, grace_ms=grace_ms)) for grace_ms in (0, GRACE)]
    assert wait_of(cluster, HOUR, Job("a", gpus=8, priority=600)) == GRACE
    assert [len(job.stops) for job in victims] == [1, 1]
