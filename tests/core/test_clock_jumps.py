"""Test that the scheduler keeps its deadlines when the wall clock jumps, which moves no timer (L2, S18)."""

from support.core.busy_cluster import HOUR, MINUTE, SECOND, Busy

from ffd.core.commands import Cancel


def test_a_retry_returns_to_a_suspect_node_when_a_jump_ends_the_suspicion():
    cluster = Busy(2)
    cluster.fill(1)
    jobs = cluster.fill(3, gpu_count=2)
    for job in jobs:
        cluster.crash(job)
    cluster.run(MINUTE)
    assert cluster.running(jobs) == []

    cluster.jump_clock(2 * HOUR)
    cluster.send()
    cluster.run(SECOND)
    assert cluster.running(jobs) == jobs


def test_a_timer_from_before_a_jump_does_not_delay_a_new_deadline():
    cluster = Busy(2, min_runtime_ms=3 * HOUR, patience_ms=0, recovery_ms=5 * MINUTE)
    gang = cluster.train(2, priority=100)
    urgent = cluster.start(project="llm", priority=900)
    cluster.run(20 * MINUTE)  # The scheduler's timer now waits for the end of `min_runtime_ms`.
    cluster.send(Cancel(workflow=urgent))
    cluster.jump_clock(24 * HOUR)

    cluster.break_node("n1")
    assert cluster.item(gang).recovery is not None
    cluster.run(6 * MINUTE)
    assert cluster.item(gang).recovery is None
