"""Test that backfill, maintenance windows and `ffd why` take a project's maximum run time and priority into account."""

import pytest
from support.core.guarantee_worlds import DAY, HOUR, MINUTE, Job, SharedCluster, pool

from ffd.core.commands import Drain, SetTenant
from ffd.errors import Refusal
from ffd.views.why import explain


def with_reservation() -> tuple[SharedCluster, Job]:
    """Build two nodes, one of them idle, that are reserved from 02:00. Return the gang with the reservation too."""
    cluster = SharedCluster(pool(2), {}, check=1)
    cluster.submit(0, Job("a", 8, run_ms=2 * HOUR - 1, declared_ms=2 * HOUR))
    return cluster, cluster.submit(MINUTE, Job("a", 8, 2, run_ms=HOUR))


@pytest.mark.parametrize("declared_ms", [0, 7 * DAY])
@pytest.mark.parametrize("set_at_ms", [1, 10 * MINUTE], ids=["before", "while-pending"])
def test_maximum_run_time_lets_a_task_backfill(declared_ms: int, set_at_ms: int) -> None:
    cluster, large = with_reservation()
    job = cluster.submit(2 * MINUTE, Job("a", declared_ms=declared_ms))
    cluster.world.feed([(set_at_ms, SetTenant(tenant="a", max_run_ms=100 * MINUTE), None)])
    cluster.run(DAY)
    assert job.starts == [max(2 * MINUTE, set_at_ms)] and large.starts[0] <= 2 * HOUR


def test_lifting_the_maximum_run_time_ends_backfill_for_pending_tasks() -> None:
    cluster, large = with_reservation()
    cluster.world.feed([(1, SetTenant(tenant="a", max_run_ms=30 * MINUTE), None)])
    cluster.submit(2 * MINUTE, Job("a", 8, run_ms=20 * MINUTE))
    second = cluster.submit(3 * MINUTE, Job("a", 8))
    cluster.world.feed([(10 * MINUTE, SetTenant(tenant="a", max_run_ms=0), None)])
    cluster.run(DAY)
    assert large.starts[0] < second.starts[0]


@pytest.mark.parametrize(("limit_ms", "starts"), [(30 * MINUTE, [MINUTE]), (2 * HOUR, [])])
def test_task_starts_before_a_drain_if_the_maximum_run_time_ends_it_in_time(limit_ms: int, starts: list[int]) -> None:
    cluster = SharedCluster(pool(1), {}, check=1)
    cluster.world.send(SetTenant(tenant="a", max_run_ms=limit_ms))
    cluster.world.send(Drain(nodes=("H100-000",), at_ms=HOUR))
    job = cluster.submit(MINUTE, Job("a", declared_ms=7 * DAY))
    cluster.run(DAY)
    assert job.starts == starts


@pytest.mark.parametrize("limit", [500, 1_000])
def test_why_suggests_only_priorities_that_the_project_allows(limit: int) -> None:
    cluster, _ = with_reservation()
    cluster.world.send(SetTenant(tenant="a", max_priority=limit))
    cluster.submit(2 * MINUTE, Job("a"))
    cluster.run(HOUR)
    assert ("priority=501" in repr(explain(cluster.world.state, 3, "job3", 0, HOUR))) == (limit > 500)


def test_what_if_rejects_a_priority_above_the_maximum() -> None:
    cluster = SharedCluster(pool(1), {})
    cluster.world.send(SetTenant(tenant="a", max_priority=600))
    cluster.submit(0, Job("a", 8))
    cluster.submit(0, Job("a", 8))
    cluster.run(HOUR)
    with pytest.raises(Refusal, match="600"):
        explain(cluster.world.state, 2, "job2", 0, HOUR, what_if=("priority=900",))
