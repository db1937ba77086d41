"""Test that preemption by priority respects the reservations of gangs that are ahead in the queue."""

from random import Random

import pytest
from support import effort
from support.core.guarantee_worlds import DAY, HOUR, MINUTE, Job, SharedCluster, pool

from ffd.core.commands import Cancel
from ffd.core.policy import Policy
from ffd.views.why import explain


def timed(project: str, run_ms: int, gpus: int = 8, **fields: object) -> Job:
    return Job(project, gpus, run_ms=run_ms, declared_ms=run_ms + 1, **fields)


def contested(urgent_ms: int) -> tuple[SharedCluster, Job, Job, Job]:
    """Build two nodes that are busy for two hours and then reserved. Return the low, large and urgent jobs too."""
    cluster = SharedCluster(pool(2), {}, check=1)
    cluster.submit(0, timed("other", 2 * HOUR))
    low = cluster.submit(0, timed("b", 2 * HOUR, priority=100))
    large = cluster.submit(MINUTE, timed("a", HOUR, replicas=2))
    return cluster, low, large, cluster.submit(2 * MINUTE, timed("b", urgent_ms, priority=900))


def preemption_text(cluster: SharedCluster, workflow: int, now_ms: int) -> str:
    return explain(cluster.world.state, workflow, f"job{workflow}", 0, now_ms).checks[-1].detail


def test_long_urgent_task_waits_for_the_gang_ahead() -> None:
    cluster, low, large, urgent = contested(DAY)
    cluster.run(HOUR)
    assert preemption_text(cluster, 4, HOUR) == "held back: preempting would delay job3.1/job3 of a"
    cluster.run(2 * DAY)
    assert (low.stops, large.starts, urgent.starts) == ([], [2 * HOUR], [3 * HOUR])


def test_short_urgent_task_preempts_on_reserved_nodes() -> None:
    cluster, _, large, urgent = contested(30 * MINUTE)
    cluster.run(DAY)
    assert (urgent.starts, large.starts) == ([2 * MINUTE], [2 * HOUR])


def test_urgent_task_preempts_once_the_gang_ahead_is_cancelled() -> None:
    cluster, _, _, urgent = contested(DAY)
    cluster.world.feed([(HOUR, Cancel(workflow=3), None)])
    cluster.run(DAY)
    assert urgent.starts == [HOUR]


def test_urgent_task_finds_victims_on_other_nodes() -> None:
    cluster = SharedCluster(pool(3), {}, check=1)
    cluster.submit(0, timed("other", 2 * HOUR))
    costly = cluster.submit(0, timed("b", DAY, priority=100))
    cheap = cluster.submit(MINUTE, timed("b", HOUR, priority=100))
    large = cluster.submit(2 * MINUTE, timed("a", HOUR, replicas=2))
    urgent = cluster.submit(3 * MINUTE, timed("b", DAY, priority=900))
    cluster.run(DAY)
    assert (urgent.starts, large.starts) == ([3 * MINUTE], [2 * HOUR]) and costly.stops and not cheap.stops


def test_urgent_task_preempts_if_that_also_makes_room_for_the_gang_ahead() -> None:
    """The training overruns its estimate, so the reservation of `ahead` comes to keep both nodes."""
    cluster = SharedCluster(pool(2), {}, check=1)
    for _ in range(5):
        cluster.submit(0, Job("b", 8, replicas=2, run_ms=10 * MINUTE, name="train"))
    training = cluster.submit(HOUR, Job("b", 8, replicas=2, name="train"))
    ahead = cluster.submit(HOUR + MINUTE, timed("a", HOUR))
    cluster.submit(HOUR + MINUTE, Job("b", 8, replicas=2, priority=100))  # Without a rival, there is no reservation.
    urgent = cluster.submit(2 * HOUR, timed("b", DAY, priority=900))
    cluster.run(3 * HOUR)
    assert (len(training.stops), urgent.starts, ahead.starts) == (1, [2 * HOUR], [2 * HOUR])


@pytest.mark.scaled
@pytest.mark.parametrize("seeds", [effort.seeds(range(30), fresh=400, quick=3)], ids=["seeds"])
def test_lower_priorities_never_delay_the_first_gang(seeds: list[int]) -> None:
    """The first gang may not preempt the task that it waits for, and must start when that task ends."""
    for seed in seeds:
        rng = Random(seed)
        count = rng.randint(2, 5)
        cluster = SharedCluster(pool(count), {}, check=3)
        cluster.submit(0, timed("a", 3 * HOUR, priority=1_000))
        for _ in range(count - 1):
            cluster.submit(0, timed("a", rng.randrange(HOUR, 3 * HOUR), rng.choice((2, 4, 8)), priority=100))
        first = cluster.submit(MINUTE, timed("a", HOUR, replicas=count, priority=900))
        for _ in range(8):
            size = {"gpus": rng.choice((1, 4, 8)), "replicas": rng.choice((1, 1, 2))}
            job = timed("a", rng.choice((20 * MINUTE, DAY)), priority=rng.randrange(200, 700), **size)
            cluster.submit(rng.randrange(2 * MINUTE, 2 * HOUR), job)
        cluster.run(4 * HOUR)
        assert first.starts == [3 * HOUR], f"seed {seed}"
        assert not any(job.stops for job in cluster.jobs if job.priority > 100 and job.run_ms == DAY), f"seed {seed}"


def test_why_blames_the_minimum_run_time_only_if_it_is_the_obstacle() -> None:
    for is_preemptible, expected in ((True, "not yet: some running gangs"), (False, "the running gangs are protected")):
        cluster = SharedCluster(pool(1), {"a": {"gpus": (8, None)}}, Policy(min_runtime_ms=DAY))
        cluster.submit(0, Job("a", 8, fields={"preemptible": is_preemptible}))
        cluster.submit(MINUTE, Job("a", 8, priority=900))
        cluster.run(HOUR)
        assert preemption_text(cluster, 2, HOUR).startswith(expected)
