"""Test that the scheduler forgets no gang that could preempt, and that it rests while nothing changes."""

from random import Random

import pytest
from support import effort
from support.core.guarantee_worlds import DAY, HOUR, MINUTE, Job, Quotas, SharedCluster, pool

from ffd.core.policy import Policy
from ffd.core.reports import Poke
from ffd.core.scheduler.review import next_check_ms
from ffd.views.cluster import queue_pages

QUOTAS: dict[str, Quotas] = {
    "none": {},
    "hard": {"a": {"gpus": (8, 0)}, "b": {"gpus": (16, 0)}},
    "soft": {"a": {"gpus": (8, None), "cpus": (32, None)}, "b": {"gpus": (8, None)}},
}


def random_lab(rng: Random) -> SharedCluster:
    """Build a small cluster at which jobs arrive in bursts for half an hour, often during a preemption."""
    policy = Policy(min_runtime_ms=rng.choice((0, 0, 10 * MINUTE)), fair_share_preemption=rng.random() < 0.2)
    cluster = SharedCluster(pool(rng.randint(1, 4)), rng.choice(list(QUOTAS.values())), policy)
    for _ in range(14):
        job = Job(
            rng.choice("aab"),
            gpus=rng.choice((0, 2, 4, 8, 8)),
            replicas=rng.choice((1, 1, 1, 2)),
            cpus=rng.choice((8, 8, 40)),
            run_ms=rng.choice((15 * MINUTE, HOUR, 30 * DAY)),
            priority=rng.choice((100, 500, 900)),
            grace_ms=rng.choice((0, 30_000, 5 * MINUTE)),
        )
        job.declared_ms = rng.choice((0, job.run_ms + 1))
        cluster.submit(rng.randrange(6) * 6 * MINUTE + rng.randrange(20_000), job)
    return cluster


def is_at_rest(cluster: SharedCluster) -> bool:
    """Return whether the scheduler needs no timer, except for the start time of a reservation."""
    state = cluster.world.state
    return next_check_ms(state) in (None, *(reservation.start_at_ms for reservation in state.reservations.values()))


@effort.each_seed([*range(12), 87315195, 30311837, 16297281, 66606375], fresh=200)
def test_announced_preemption_comes_true(seed: int) -> None:
    """If `ffd why` says that a gang will preempt, then within two minutes it has done so or the answer has changed."""
    cluster = random_lab(Random(seed))
    for minute in range(0, 60, 6):
        cluster.run(minute * MINUTE + 30_000)
        announced = set(cluster.about_to_preempt())
        deadline_ms = cluster.world.now_ms + 2 * MINUTE
        while announced and cluster.world.run(deadline_ms, steps_count=1):
            announced.intersection_update(cluster.about_to_preempt())
        if announced:
            assert announced.isdisjoint(cluster.about_to_preempt()), f"{announced} forgotten in minute {minute}"
    cluster.run(DAY)
    assert is_at_rest(cluster), "the scheduler does not come to rest"


@pytest.mark.parametrize("quotas", QUOTAS)
def test_urgent_job_that_arrives_during_a_preemption_starts_within_minutes(quotas: str) -> None:
    cluster = SharedCluster(pool(1), QUOTAS[quotas])
    cluster.submit(0, Job("a", 8, priority=100, grace_ms=30_000))
    cluster.submit(HOUR, Job("a", 8, run_ms=10 * HOUR))
    urgent = cluster.submit(HOUR + 5_000, Job("a", 4, priority=900))
    cluster.run(HOUR + 2 * MINUTE)
    assert urgent.starts


@pytest.mark.parametrize("min_runtime_ms", [0, 10 * MINUTE])
def test_short_job_preempts_although_a_long_one_with_the_same_request_may_not(min_runtime_ms: int) -> None:
    """Only the long job would delay the reservation of the two-node gang."""
    cluster = SharedCluster(pool(2), {}, Policy(min_runtime_ms=min_runtime_ms))
    for priority in (1_000, 100):
        cluster.submit(0, Job("a", 8, run_ms=3 * HOUR, declared_ms=3 * HOUR + 1, priority=priority))
    cluster.submit(MINUTE, Job("a", 8, replicas=2, priority=900))
    long = cluster.submit(2 * MINUTE, Job("a", 8, declared_ms=DAY))
    short = cluster.submit(3 * MINUTE, Job("a", 8, declared_ms=HOUR))
    cluster.run(min_runtime_ms + 5 * MINUTE)
    assert short.starts and not long.starts


@pytest.mark.parametrize("min_runtime_ms", [0, MINUTE])
def test_new_job_preempts_although_a_restarted_one_with_the_same_request_may_not(min_runtime_ms: int) -> None:
    """The victim is within its quota and could preempt in turn, which rules it out only for a job that has run."""
    cluster = SharedCluster(pool(2), QUOTAS["hard"], Policy(min_runtime_ms=min_runtime_ms))
    restarted = cluster.submit(0, Job("a", 0, cpus=40, priority=900, declared_ms=DAY))
    cluster.submit(MINUTE, Job("a", 8, cpus=40, priority=500))
    cluster.submit(2 * MINUTE, Job("b", 8, cpus=40))
    new = cluster.submit(HOUR, Job("a", 0, cpus=40, priority=900))
    cluster.run(HOUR - MINUTE)
    assert len(restarted.starts) == len(restarted.stops) == 1
    cluster.run(HOUR + 2 * MINUTE)
    assert new.starts


def test_job_stops_waiting_for_a_protected_victim_once_it_no_longer_needs_it() -> None:
    cluster = SharedCluster(pool(1), {}, Policy(min_runtime_ms=DAY))
    cluster.submit(0, Job("a", 4, priority=100))
    cluster.submit(2 * DAY, Job("a", 4, run_ms=HOUR, priority=100))
    urgent = cluster.submit(2 * DAY + MINUTE, Job("a", 8, priority=900))
    cluster.run(2 * DAY + HOUR + 2 * MINUTE)
    assert urgent.starts


def test_held_back_job_starts_once_the_decay_of_past_usage_puts_it_first() -> None:
    cluster = SharedCluster(pool(1), {}, Policy(usage_half_life_ms=HOUR))
    cluster.submit(0, Job("a", 8, run_ms=3 * HOUR))
    cluster.submit(3 * HOUR, Job("b", 4, run_ms=10 * HOUR, declared_ms=11 * HOUR))
    cluster.submit(3 * HOUR + MINUTE, Job("b", 8))
    held_back = cluster.submit(3 * HOUR + 2 * MINUTE, Job("a", 4, declared_ms=DAY))
    cluster.run(3 * HOUR + 10 * MINUTE)
    assert not held_back.starts
    cluster.run(5 * HOUR)
    cluster.world.send(Poke())
    cluster.run(5 * HOUR + 5 * MINUTE)
    assert held_back.starts
    assert is_at_rest(cluster), "decay alone must not keep the scheduler busy"


@pytest.mark.parametrize("quotas", QUOTAS)
@pytest.mark.parametrize("gpus", [0, 8])
def test_idle_scheduler_sets_no_timer_even_if_users_watch_the_queue(quotas: str, gpus: int) -> None:
    """The pending jobs may preempt the first job, but that would not make enough room."""
    cluster = SharedCluster(pool(1), QUOTAS[quotas])
    cluster.submit(0, Job("a", 1, cpus=1, priority=100))
    cluster.submit(0, Job("a", 1, cpus=30, priority=900))
    for cpus in range(40, 50):
        cluster.submit(MINUTE, Job("a", gpus, cpus=cpus))
    cluster.run(5 * MINUTE)
    world = cluster.world
    step_count = world.step_count
    for hour in (1, 2):
        assert queue_pages(world.state)
        assert not cluster.about_to_preempt()
        cycle_count = world.state.ready_queue.cycle_count
        world.send(Poke())
        cluster.run(hour * HOUR)
        assert world.state.ready_queue.cycle_count == cycle_count
    assert world.step_count == step_count + 2
