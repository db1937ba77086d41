"""Preemption spares running work if idle nodes, or a short wait, would do instead."""

from random import Random

import pytest
from support import effort
from support.core.guarantee_worlds import DAY, HOUR, MINUTE, Job, SharedCluster, pool

from ffd.core.policy import Policy
from ffd.views.why import explain

PATIENCE = Policy().patience_ms
COSTLY = Policy(costly_patience_ms=4 * HOUR)


def held_cluster(trainings_ms: int, declared_ms: int = 0) -> tuple[SharedCluster, list[Job], Job]:
    """Return four nodes after 20 hours. Two are busy, and two are held for a gang that needs three."""
    cluster = SharedCluster(pool(4), {"robots": {"gpus": (8, None)}}, check=1)
    trainings = [cluster.submit(1, Job(project, 8, run_ms=trainings_ms, declared_ms=declared_ms)) for project in "ab"]
    gang = cluster.submit(MINUTE, Job("llm", 8, 3, HOUR))
    for k in range(20):
        cluster.submit((k + 2) * MINUTE, Job("lab", run_ms=MINUTE // 2))
    cluster.run(20 * HOUR)
    return cluster, trainings, gang


def test_job_within_its_quota_takes_idle_held_nodes_instead_of_preempting() -> None:
    cluster, trainings, gang = held_cluster(3 * DAY)
    job = cluster.submit(20 * HOUR, Job("robots", 8, run_ms=HOUR // 2))
    cluster.run(21 * HOUR)
    assert job.starts == [20 * HOUR + PATIENCE] and cluster.world.state.ready_queue.holds
    cluster.run(4 * DAY)
    assert not any(training.stops for training in trainings) and gang.starts == [3 * DAY + 1]


def test_job_within_its_quota_leaves_the_nodes_of_a_gang_that_is_about_to_start() -> None:
    end_ms = 20 * HOUR + 15 * MINUTE
    cluster, trainings, gang = held_cluster(end_ms, declared_ms=end_ms + 1)
    job = cluster.submit(20 * HOUR, Job("robots", 8))
    cluster.run(DAY)
    assert job.starts == [20 * HOUR + PATIENCE] and sum(len(training.stops) for training in trainings) == 1
    assert gang.starts == [end_ms + 1]


def urgent_job(policy: Policy, rule: str, free_in_ms: int, trained_ms: int = 10 * HOUR, overrun_ms: int = 0):
    """Submit a 1-GPU job that may preempt a training on eight nodes, while a ninth is due to become free."""
    quotas = {"other": {"gpus": (8, None)}, "urgent": {"gpus": (1, None)}} if rule == "reclaim" else {}
    cluster = SharedCluster(pool(9), quotas, policy, check=1)
    due_ms = trained_ms + free_in_ms
    other = Job("other", 8, run_ms=due_ms, declared_ms=due_ms + 1)
    if overrun_ms:  # Teach the scheduler an estimate that this job then exceeds.
        other = Job("other", 8, run_ms=due_ms + overrun_ms, name="late")
        cluster.world.state.duration_estimates.learn("other/late", "late", due_ms)
    cluster.submit(1, other)
    training = cluster.submit(1, Job("llm", 8, 8, 2 * DAY))
    urgent = cluster.submit(trained_ms, Job("urgent" if quotas else "llm", run_ms=MINUTE, priority=600))
    cluster.run(trained_ms + 1)
    return cluster, training, urgent


@pytest.mark.parametrize("rule", ["priority", "reclaim"])
@pytest.mark.parametrize(
    ("policy", "free_in_ms", "trained_ms", "waits"),
    [
        pytest.param(Policy(), 21 * MINUTE, 10 * HOUR, False, id="default"),
        pytest.param(COSTLY, 21 * MINUTE, 10 * HOUR, True, id="waiting is cheaper"),
        pytest.param(COSTLY, 5 * HOUR, 10 * HOUR, False, id="beyond the setting"),
        pytest.param(COSTLY, 21 * MINUTE, MINUTE, False, id="little to lose"),
        pytest.param(Policy(patience_ms=0, costly_patience_ms=HOUR), 21 * MINUTE, HOUR, True, id="without patience"),
    ],
)
def test_gang_waits_only_if_the_operator_opts_in_and_waiting_is_much_cheaper(
    rule: str, policy: Policy, free_in_ms: int, trained_ms: int, waits: bool
) -> None:
    cluster, training, urgent = urgent_job(policy, rule, free_in_ms, trained_ms)
    if waits:
        page = explain(cluster.world.state, 3, "job3", 0, cluster.world.now_ms)
        assert any("costly_patience_ms" in check.detail for check in page.checks)
    cluster.run(DAY)
    assert urgent.starts == [trained_ms + (free_in_ms + 1 if waits else 0)]
    assert bool(training.stops) != waits


@effort.each_seed(range(6), fresh=40)
def test_reclaim_is_bounded_by_the_larger_patience_although_forecasts_are_wrong(seed: int) -> None:
    rng = Random(seed)
    policy = Policy(costly_patience_ms=rng.choice((MINUTE, HOUR, 4 * HOUR)))
    bound_ms = max(policy.patience_ms, policy.costly_patience_ms)
    trained_ms = rng.randint(HOUR, 10 * HOUR)
    cluster, _, urgent = urgent_job(policy, "reclaim", rng.randint(1, bound_ms), trained_ms, overrun_ms=DAY)
    cluster.run(DAY)
    assert trained_ms < urgent.starts[0] <= trained_ms + MINUTE + bound_ms
