"""Test that progress resets the backoff and the limit on infrastructure retries."""

import pytest

from ffd.core import commands
from ffd.core import events as ev
from ffd.core.limits import Limits
from ffd.core.spec import Checkpoint, Retry
from ffd.testing.builders import nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

MINUTE = 60_000
LONG, SHORT = Behaviour(run_ms=11 * MINUTE, kind="evicted"), Behaviour(run_ms=9 * MINUTE, kind="evicted")
SAVING = Behaviour(run_ms=11 * MINUTE, kind="evicted", checkpoint={"step": 1})
CRASH = Behaviour(run_ms=11 * MINUTE, exit_code=1)


def run(attempts, *, checkpoint=True, retries=0, bound=2):
    """Run a task whose attempts behave as listed and then succeed. The daemon restarts after every 25 minutes."""
    script = {f"a#{number}": behavior for number, behavior in enumerate(attempts, 1)}
    cluster = Cluster(nodes(), script, limits=Limits(infrastructure_retries_count=bound))
    retry = Retry(max_count=retries, jitter=0.0)
    cluster.send(submit(spec(task("a", retry=retry, checkpoint=Checkpoint() if checkpoint else None))))
    while cluster.state.workflows:
        cluster.run(25 * MINUTE)
        cluster.restart()
    return cluster


def delays_s(cluster):
    return [(e.retry_at_ms - at_ms) // 1000 for at_ms, e in cluster.event_log if isinstance(e, ev.ItemBackedOff)]


@pytest.mark.parametrize(
    ("attempts", "options", "outcome", "delays"),
    [
        ([LONG] * 5, {}, "succeeded", [1] * 5),
        ([SAVING] * 5, {}, "succeeded", [1] * 5),
        ([SHORT] * 5, {}, "failed", [1, 2]),
        ([SHORT, SHORT, LONG, SHORT], {}, "succeeded", [1, 2, 1, 2]),
        ([SAVING, LONG, LONG], {}, "failed", [1, 2]),
        ([LONG] * 5, {"checkpoint": False}, "failed", [1, 1]),
        ([CRASH] * 5, {"retries": 3}, "failed", [1, 1, 1]),
        ([SHORT, SHORT, CRASH, SHORT, SHORT], {"retries": 1}, "succeeded", [1, 2, 1, 1, 2]),
        ([LONG] * 101, {"bound": 1}, "failed", [1] * 100),
    ],
    ids=[
        "long attempts",
        "reported checkpoints",
        "short attempts",
        "one long attempt",
        "checkpoints stop",
        "no checkpoint setting",
        "retry.max is a total",
        "progress before a crash",
        "lifetime limit",
    ],
)
def test_progress_resets_the_limits(attempts, options, outcome, delays):
    cluster = run(attempts, **options)
    assert (cluster.states()["a"], delays_s(cluster)) == (outcome, delays)


def test_progress_before_a_preemption_counts():
    preempted = Behaviour(run_ms=11 * MINUTE, kind="preempted")
    assert delays_s(run([SHORT, SHORT, preempted, SHORT, SHORT])) == [1, 2, 1, 2]


def test_a_manual_retry_starts_with_new_counts():
    cluster = run([LONG, LONG, LONG, SHORT, SHORT, SHORT, SHORT, SHORT])
    assert (cluster.states()["a"], delays_s(cluster)) == ("failed", [1, 1, 1, 2])
    cluster.send(commands.Retry(workflow=1))
    cluster.run()
    assert (cluster.states()["a"], delays_s(cluster)[4:]) == ("failed", [1, 2])
