"""Test that a gang within its nominal quota keeps its nodes between retries, instead of preempting for each one."""

from random import Random

import pytest
from msgspec.structs import replace
from support import effort
from support.core.busy_cluster import HOUR, MINUTE, SECOND, Busy

from ffd.core import events as ev
from ffd.core.commands import Restart
from ffd.core.model import AttemptId, BatchPool
from ffd.core.reports import BatchPoolsReported, CheckpointFound
from ffd.core.scheduler.recovery_holds import stopping_to_recover
from ffd.core.spec import Gang, Retry

RECOVERY_MS = 2 * HOUR
GANG = 1  # the workflow's ID


class YoungGang(Busy):
    """A gang has trained briefly on all three nodes, and three jobs of another project are pending."""

    def __init__(self, quota_nodes=3, tenant="lab/llm", trained_ms=5 * MINUTE, **policy):
        super().__init__(3, recovery_ms=RECOVERY_MS, **policy)
        self.quota(tenant, quota_nodes)
        self.train(3, project="lab/llm", retry=Retry(1_000, jitter=0.0))
        self.pending = self.fill(3)
        if trained_ms:
            self.run(trained_ms)
            self.send(CheckpointFound(AttemptId(GANG, "t", 0, 1), 0))

    @property
    def has_nodes(self):
        return bool(self.item(GANG).live or self.item(GANG).recovery)

    def crash_loop(self, duration_ms):
        """Fail each attempt within a minute. Return the time until the gang lost its nodes."""
        began_ms = self.now_ms
        while self.has_nodes and self.now_ms < began_ms + duration_ms:
            if self.running([GANG]):
                self.crash(GANG)
            self.run(MINUTE)
        return self.now_ms - began_ms

    def run_until(self, state):
        """Continue the crash loop well beyond the time that the gang has trained, until its item is in `state`."""
        self.crash_loop(20 * MINUTE)
        while self.item(GANG).state != state:
            assert self.crash_loop(MINUTE)


@pytest.mark.scaled
@pytest.mark.parametrize("seed", effort.seeds(range(3), fresh=20))
def test_a_covered_gang_lends_no_node_until_recovery_ms_has_passed(seed):
    rng = Random(seed)
    cluster = YoungGang(
        quota_nodes=rng.choice((3, 4)),
        tenant=rng.choice(("lab", "lab/llm")),
        trained_ms=rng.randrange(SECOND, HOUR),
        preempt=rng.choice(("all", "reclaim", "checkpointed")),
    )
    held_ms = cluster.crash_loop(rng.randrange(HOUR))
    cluster.restart()
    held_ms += cluster.crash_loop(2 * RECOVERY_MS)
    assert abs(held_ms - RECOVERY_MS) < 7 * MINUTE
    assert not cluster.preempted()
    assert cluster.running(cluster.pending) == cluster.pending


@pytest.mark.parametrize("options", [{"quota_nodes": 2}, {"tenant": "idle"}, {"preempt": "off"}])
def test_a_gang_that_could_not_reclaim_its_nodes_keeps_them_as_long_as_it_trained(options):
    assert YoungGang(**options).crash_loop(HOUR) < 8 * MINUTE


def test_a_gang_without_progress_gets_three_holds():
    cluster = YoungGang(trained_ms=0)
    cluster.crash_loop(20 * MINUTE)
    assert len(cluster.of(ev.RecoveryStarted)) == 3


def test_a_quota_keeps_no_nodes_of_a_batch_system():
    cluster = YoungGang()
    cluster.send(BatchPoolsReported((BatchPool("main", cluster.inventory[0], 3, 24 * HOUR),)))
    cluster.crash_loop(HOUR)
    assert 3 <= len(cluster.of(ev.RecoveryStarted)) <= 6


def test_the_hold_follows_the_current_quota():
    cluster = YoungGang(quota_nodes=2)
    cluster.crash_loop(2 * MINUTE)
    cluster.quota("lab/llm", 3)
    cluster.run_until("backoff")
    assert cluster.has_nodes
    cluster.quota("lab/llm", 2)
    cluster.run(SECOND)
    assert cluster.running(cluster.pending) == cluster.pending


@pytest.mark.parametrize("state", ["running", "backoff"])
def test_why_shows_the_full_period(state):
    cluster = YoungGang()
    cluster.run_until(state)
    assert "keeps its nodes after failures for another 1h" in "\n".join(cluster.why(GANG).answer.details)


def test_no_other_gang_counts_on_the_nodes_of_a_stopping_gang():
    cluster = YoungGang()
    cluster.run_until("running")
    cluster.crash(GANG)
    assert [attempt.workflow for attempt in stopping_to_recover(cluster.state)] == [GANG]


def test_a_pause_gets_no_more_time_from_the_quota():
    cluster = YoungGang(trained_ms=20 * MINUTE)
    cluster.send(Restart(workflow=GANG, task="t", pause=True))
    cluster.run(19 * MINUTE)
    assert cluster.has_nodes
    cluster.run(2 * MINUTE)
    assert not cluster.has_nodes


@pytest.mark.parametrize("state", ["running", "backoff"])
@pytest.mark.parametrize(("pause", "size", "is_held"), [(False, 3, True), (True, 3, False), (False, 2, False)])
def test_a_restart_warns_exactly_if_it_ends_the_holds(state, pause, size, is_held):
    cluster = YoungGang()
    cluster.run_until(state)
    old = cluster.state.workflows[GANG].dag.spec
    new = replace(old, tasks=(replace(old.tasks[0], gang=Gang(size)),))
    [answer] = cluster.send(Restart(workflow=GANG, task="t", spec=new, pause=pause))
    cluster.run(5 * SECOND)
    assert any("no recovery hold left" in warning for warning in answer.warnings) != is_held
    assert bool(cluster.running(cluster.pending)) != is_held
    assert answer.held_until_at_ms == 0
