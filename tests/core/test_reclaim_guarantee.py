"""Test that a tenant gets its nominal quota back promptly, whenever preempting borrowers can make room for its gang."""

import pytest
from support.core.guarantee_worlds import (
    DAY,
    HOUR,
    MINUTE,
    RESTARTS,
    Job,
    Quotas,
    SharedCluster,
    pool,
)
from support.core.reclaim_check import (
    GRACE,
    PATIENCE,
    SLACK,
    check_fixed_seeds,
    check_reclaim,
)

from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported


@pytest.mark.scaled
@pytest.mark.parametrize(
    ("fixed", "has_faults", "has_roles"),
    [
        pytest.param(range(20), False, False, id="no faults-equal"),
        pytest.param(range(10), False, True, id="no faults-roles"),
        pytest.param(range(8), True, False, id="faults-equal"),
        pytest.param(range(4), True, True, id="faults-roles"),
    ],
)
def test_gang_starts_whenever_the_reference_finds_victims(fixed: range, has_faults: bool, has_roles: bool) -> None:
    check_fixed_seeds(fixed, has_faults=has_faults, has_roles=has_roles)


@pytest.mark.scaled
def test_restarted_and_paused_jobs_do_not_delay_reclaim() -> None:
    check_fixed_seeds(range(8), has_faults=True, kinds=RESTARTS)


def test_gang_with_roles_reclaims_small_victims_before_the_large_one_that_ends_the_borrowing() -> None:
    assert check_reclaim(168, has_faults=False, has_roles=True) == "started"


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


@pytest.mark.parametrize(
    "quotas",
    [
        {"org/a": own(8) | own(32, "cpus")},
        {"org/a": own(32, "cpus") | own(8, "gpus/H100")},
        {"org/a": own(8) | own(1, "pods")},
        {"org/a": own(8), "org": own(32, "cpus")},
        {"org/a": own(8) | own(32, "cpus"), "org": own(32, "cpus")},
    ],
    ids=["cpus", "model", "pods", "parent", "both"],
)
def test_gpu_quota_counts_while_another_resource_is_borrowed(quotas: Quotas) -> None:
    cluster = SharedCluster(pool(2), quotas, check=1)
    cluster.submit(0, Job("org/a", gpus=0, cpus=40))
    for _ in range(2):
        cluster.submit(1_000, Job("b", gpus=8, cpus=8))
    assert wait_of(cluster, HOUR, Job("org/a", gpus=4, cpus=8)) == 0
    assert wait_of(cluster, 3 * DAY, Job("org/a", gpus=8, cpus=8)) == 2 * DAY, "this one would borrow GPUs"


@pytest.mark.parametrize(
    ("quota", "gpus", "wait_ms"),
    [(own(32, "cpus"), 0, 0), (own(4), 1, 0), (own(32, "cpus"), 1, 2 * DAY), (own(1, "pods"), 1, 2 * DAY)],
    ids=["full without GPUs", "full", "partial", "weak"],
)
def test_only_full_cover_reclaims_cpus_from_a_gang_within_its_gpu_quota(quota: dict, gpus: int, wait_ms: int) -> None:
    cluster = SharedCluster(pool(1), {"a": own(4) | own(32, "cpus"), "b": quota}, check=1)
    cluster.submit(0, Job("a", gpus=4, cpus=60))
    assert wait_of(cluster, HOUR, Job("b", gpus=gpus, cpus=32)) == wait_ms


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


@pytest.mark.parametrize("owned_model", ["H100", "L4"])
@pytest.mark.parametrize("limit", ["pods", "cpus", "gpus"])
def test_gang_that_reclaims_a_shared_limit_starts_on_the_model_that_covers_it(limit: str, owned_model: str) -> None:
    """On the other model, the gang would have no guarantee, so its victim would preempt it in return."""
    own_quota = {f"gpus/{owned_model}": (4, None)}
    quotas = {"org": {limit: (1, 0)}, "org/a": own_quota, "org/b": own_quota}
    cluster = SharedCluster([*pool(1, "H100"), *pool(1, "L4")], quotas)
    first = cluster.submit(0, Job("org/a", 1, cpus=1))
    second = cluster.submit(MINUTE, Job("org/b", 1, cpus=1))
    cluster.run(3 * HOUR)
    assert len(first.stops) <= 1 and not second.stops


def test_gang_starts_on_another_model_if_its_reserved_node_leaves_during_the_preemption() -> None:
    quotas = {"org": {"pods": (1, 0)}, "org/b": {"gpus/L4": (4, None)}}
    cluster = SharedCluster([*pool(1, "H100"), *pool(1, "L4")], quotas)
    victim = cluster.submit(0, Job("org/a", 1, model="H100", grace_ms=GRACE))
    gang = cluster.submit(MINUTE, Job("org/b", 1))
    cluster.run(MINUTE + 1_000)
    assert victim.stops and not gang.starts
    cluster.world.send(InventoryReported(tuple(pool(1, "H100"))))
    cluster.run(HOUR)
    assert gang.starts
