"""Test that recovery is limited by the time without progress, and that a gang leaves a node that keeps failing it."""

from random import Random

import pytest
from msgspec.structs import replace
from support import effort
from support.core.busy_cluster import HOUR, MINUTE, SECOND, Busy

from ffd.core import events as ev
from ffd.core.commands import Cancel, Cordon, Restart, Resume, Suspend
from ffd.core.model import AttemptId
from ffd.core.quota.goodput import time_page
from ffd.core.reports import CheckpointFound, CheckpointReported, ClockStepped
from ffd.core.spec import Gang, Retry, Timeouts
from ffd.core.workflow.progress import stalled_ms
from ffd.display.time_split import time_facts
from ffd.testing.builders import from_yaml

WINDOW = Retry(window_ms=2 * HOUR, jitter=0.0)


class Run(Busy):
    """Workflow 1 is a gang on n0 to n2. Other jobs fill the spare nodes, and three more are pending."""

    def __init__(self, trained_ms=8 * HOUR, spares=1, *, is_busy=True, retry=WINDOW, **fields):
        super().__init__(3 + spares, recovery_ms=3 * HOUR)
        self.train(3, retry=retry, **fields)
        self.jobs, self.pending = self.fill(spares * is_busy), self.fill(3 * is_busy)
        if trained_ms:
            self.run(trained_ms)
            self.save()

    @property
    def attempt(self):
        return AttemptId(1, "t", 0, self.item(1).number)

    @property
    def has_nodes(self):
        return 1 in self.state.workflows and bool(self.item(1).live or self.item(1).recovery)

    def save(self):
        self.send(CheckpointFound(self.attempt, 0))

    def fail_for(self, duration_ms, node="", every_ms=MINUTE, kind=""):
        """Fail each attempt on `node`, or else on rank 0. Return the time until the gang lost its nodes."""
        began_ms = self.now_ms
        while self.has_nodes and self.now_ms < began_ms + duration_ms:
            nodes = [place.node for place in self.item(1).live.places] if self.running([1]) else []
            if nodes and node in ("", *nodes):
                self.crash(1, nodes.index(node) if node else 0, kind)
            self.run(every_ms)
        return self.now_ms - began_ms

    def restart_gang(self, size=0, **options):
        old = self.state.workflows[1].dag.spec
        new = replace(old, tasks=(replace(old.tasks[0], gang=Gang(size)),)) if size else None
        self.send(Restart(workflow=1, task="t", spec=new, **options))
        self.run(5 * SECOND)

    def details(self):
        return "\n".join(self.why(1).answer.details)


# ---------------------------------------------------------------------------------------------------------------- holds


@pytest.mark.parametrize("outage_ms", [30 * SECOND, 30 * MINUTE])
@pytest.mark.parametrize("retry", [WINDOW, Retry(1_000)])
def test_a_run_continues_within_six_minutes_of_an_outage(outage_ms, retry):
    run = Run(retry=retry)
    run.fail_for(outage_ms, every_ms=10 * SECOND)
    run.restart()
    run.run(6 * MINUTE)
    assert run.running([1, *run.pending]) == [1] and not run.preempted()


@pytest.mark.parametrize(("trained_ms", "held_ms"), [(40 * MINUTE, 40 * MINUTE), (8 * HOUR, 3 * HOUR)])
def test_holds_last_as_long_as_the_training_up_to_recovery_ms(trained_ms, held_ms):
    run = Run(trained_ms, spares=0, retry=Retry(1_000))
    run.fail_for(20 * MINUTE)
    run.restart()
    assert abs(20 * MINUTE + run.fail_for(9 * HOUR) - held_ms) < 7 * MINUTE


def test_a_crash_at_the_same_batch_is_no_progress():
    run = Run(spares=0, retry=Retry(1_000))
    assert run.fail_for(9 * HOUR, every_ms=20 * MINUTE) < 4 * HOUR


def test_run_time_counts_for_holds_if_no_checkpoint_is_seen():
    run = Run(0, spares=0, retry=Retry(1_000))
    run.run(HOUR)
    assert 50 * MINUTE < run.fail_for(9 * HOUR) < 70 * MINUTE


def test_a_crash_loop_without_progress_gets_three_holds_and_waits_for_no_node():
    run = Run(0, retry=Retry(1_000))
    assert run.fail_for(HOUR, every_ms=10 * SECOND) == 40 * SECOND
    assert len(run.of(ev.RecoveryStarted)) == 3 and run.running(run.pending) == run.pending


def test_why_shows_the_deadlines_until_there_is_progress():
    run = Run(spares=0)
    run.crash(1)
    run.run(30 * MINUTE)
    assert "keeps its nodes after failures for another 2h30m and is retried for another 1h30m" in run.details()
    run.save()
    assert "progress" not in run.details()


# --------------------------------------------------------------------------------------------------------- retry.window


@pytest.mark.parametrize("kind", ["", "evicted"])
def test_the_window_ends_the_retries_and_progress_renews_it(kind):
    run = Run(spares=0)
    run.fail_for(90 * MINUTE, kind=kind)
    run.run(6 * MINUTE)
    run.save()
    assert 120 * MINUTE <= run.fail_for(9 * HOUR, kind=kind) < 128 * MINUTE
    assert "no new checkpoint within `retry.window` (2h)" in run.of(ev.WorkflowEnded)[0].cause.message


@pytest.mark.parametrize(
    ("retry", "has_saved", "attempts"),
    [(WINDOW, False, 3), (Retry(), False, 1), (replace(WINDOW, max_count=1), False, 2),
     (replace(WINDOW, causes=("oom",)), False, 1), (Retry(), True, 1), (replace(WINDOW, causes=("oom",)), True, 1),
     (replace(WINDOW, max_count=2), False, 3), (replace(WINDOW, max_count=2), True, 3)],
)  # fmt: skip
def test_the_other_retry_limits_still_bind(retry, has_saved, attempts):
    run = Run(HOUR * has_saved, spares=0, retry=retry)
    run.run(HOUR)
    run.fail_for(HOUR)
    assert [(e.state, e.attempt.attempt) for e in run.of(ev.ItemEnded)] == [("failed", attempts)]


def test_a_gang_keeps_its_nodes_through_two_crashes_before_its_first_checkpoint():
    run = Run(0, spares=0)
    run.fail_for(2 * MINUTE)
    assert run.item(1).number == 3 and run.running([1, *run.pending]) == [1]


@pytest.mark.parametrize("size", [1, 4])
def test_a_task_on_one_node_is_not_retried_before_its_first_checkpoint(size):
    cluster = Busy(1)
    cluster.crash(cluster.train(size, gpu_count=2, retry=WINDOW))
    cluster.run(MINUTE)
    assert [(e.state, e.attempt.attempt) for e in cluster.of(ev.ItemEnded)] == [("failed", 1)]


def test_the_window_counts_from_the_failure_and_not_from_a_rare_checkpoint():
    run = Run(spares=0)
    run.run(7 * HOUR)
    run.fail_for(HOUR)
    assert run.has_nodes


@pytest.mark.parametrize("advances", [False, True])
def test_only_a_new_sdk_checkpoint_is_progress(advances):
    run = Run(0, is_busy=False, retry=Retry(window_ms=3 * MINUTE))
    for step in range(8):
        if run.has_nodes:
            run.send(CheckpointReported(run.attempt, {"step": step * advances}))
            run.fail_for(MINUTE)
    assert run.has_nodes == advances


@pytest.mark.parametrize(
    ("text", "retry"),
    [
        ("window: 1h", Retry(window_ms=HOUR)),
        ("window: 1h, max: 3", Retry(3, window_ms=HOUR)),
        ("window: 1h, max: 0", Retry()),
    ],
)
def test_the_window_is_compiled(text, retry):
    assert from_yaml(f"name: w\ntasks: {{t: {{run: x, checkpoint: true, retry: {{{text}}}}}}}").tasks[0].retry == retry


@pytest.mark.parametrize(("window", "message"), [("1h", "has no `checkpoint`"), ("0s", "longer than zero")])
def test_a_window_that_could_do_nothing_is_an_error(window, message):
    with pytest.raises(ValueError, match=message):
        from_yaml(f"name: w\ntasks: {{t: {{run: x, retry: {{window: {window}}}}}}}")


# -------------------------------------------------------------------------------------------------------- avoided nodes


def swapped():
    run = Run()
    run.fail_for(3 * MINUTE, "n1")
    assert run.item(1).number == 2 and "it avoids n1" in run.details()
    run.restart()
    run.send(Cancel(workflow=run.jobs[0]))
    run.run(5 * SECOND)
    assert run.nodes_of(1) == ["n0", "n2", "n3"]
    return run


def test_progress_on_the_replacement_counts_against_the_node():
    run = swapped()
    assert not run.state.failures.evidence("n1", run.state.policy, run.now_ms)
    run.save()
    assert run.state.failures.evidence("n1", run.state.policy, run.now_ms)
    run.fail_for(MINUTE)
    assert "it avoids n1" in run.details()
    run.run(24 * HOUR)
    assert "avoids" not in run.details()


def test_a_failure_that_follows_the_program_forgives_the_node_and_swaps_no_other():
    run = swapped()
    run.fail_for(5 * MINUTE)
    assert run.item(1).number > 6 and not run.item(1).avoided.entries


def test_a_second_node_that_breaks_before_the_next_checkpoint_is_replaced_too():
    run = Run(spares=2)
    for node, job in zip(("n1", "n2"), run.jobs, strict=True):
        run.fail_for(3 * MINUTE, node)
        run.send(Cancel(workflow=job))
        run.run(20 * MINUTE)
    assert (sorted(run.nodes_of(1)), run.item(1).number) == (["n0", "n3", "n4"], 5)


def test_progress_between_two_failures_blames_no_node():
    run = Run()
    for _ in range(3):
        run.fail_for(MINUTE, "n1")
        run.save()
    assert run.nodes_of(1) == ["n0", "n1", "n2"] and not run.item(1).avoided.entries


@pytest.mark.parametrize("busy_ms", [70 * MINUTE, 5 * HOUR])
@pytest.mark.parametrize(
    ("trained_ms", "retry"), [(8 * HOUR, WINDOW), (8 * HOUR, Retry(2)), (SECOND, Retry(2)), (0, Retry(4))]
)
def test_a_gang_keeps_trying_its_suspect_until_a_replacement_is_free(trained_ms, retry, busy_ms):
    run = Run(trained_ms, retry=retry)
    run.send(*(Cancel(workflow=job) for job in run.pending))
    idle_minutes = 0
    for minute in range(busy_ms // MINUTE):
        if run.running([1]):
            run.crash(1, run.nodes_of(1).index("n1"))
            idle_minutes = 0
        if minute % 47 == 0:
            run.restart()
        run.run(MINUTE)
        idle_minutes += 1
        assert idle_minutes <= 6
    assert run.item(1).number < busy_ms // (3 * MINUTE), "the free retries are paced"
    run.send(Cancel(workflow=run.jobs[0]))
    run.run(10 * SECOND)
    run.fail_for(MINUTE, "n1")
    assert run.nodes_of(1) == ["n0", "n2", "n3"]


@pytest.mark.parametrize(("trained_ms", "spares", "attempts"), [(HOUR, 1, 25), (HOUR, 0, 3), (0, 1, 3)])
def test_free_retries_last_a_day_and_need_progress_and_a_possible_replacement(trained_ms, spares, attempts):
    run = Run(trained_ms, spares, retry=Retry(2))
    run.send(*(Cancel(workflow=job) for job in run.pending))
    for _ in range(30):
        if not run.running([1]):
            break
        run.crash(1, run.nodes_of(1).index("n1"))
        run.run(65 * MINUTE if trained_ms else MINUTE)
    [ended] = [event for event in run.of(ev.ItemEnded) if event.attempt.workflow == 1]
    assert (ended.state, ended.attempt.attempt) == ("failed", attempts)


@pytest.mark.parametrize("trained_ms", [0, SECOND, 8 * HOUR])
def test_the_owner_hears_of_a_gang_that_keeps_trying_its_suspect(trained_ms):
    run = Run(trained_ms, retry=Retry(5))
    run.send(*(Cancel(workflow=job) for job in run.pending))
    for minute in range(60):
        if run.running([1]):
            run.crash(1, run.nodes_of(1).index("n1"))
        run.run(MINUTE)
        if minute > 10 and not run.running([1]):
            assert "it tries n1 again in " in run.details()
        if minute < 29:
            assert not run.item(1).attention
    assert [event.attention.kind for event in run.of(ev.AttentionNeeded)] == ["no_progress"]


def test_a_restart_clears_the_suspicion_but_not_an_excluded_node():
    run = Run(retry=Retry(2))
    run.restart_gang(without=("n3",))
    run.send(Cancel(workflow=run.jobs[0]))
    run.fail_for(2 * MINUTE, "n0")
    assert run.item(1).avoided.suspect == "n0"
    run.restart_gang()
    assert run.nodes_of(1) == ["n0", "n1", "n2"]
    assert [node for node, _ in run.item(1).avoided.entries] == ["n3"]


def test_an_idle_spare_replaces_the_node_that_failed_last():
    run = Run(0, is_busy=False, retry=Retry(9))
    run.fail_for(MINUTE, "n1")
    run.fail_for(5 * MINUTE, "n0")
    assert (run.nodes_of(1), run.item(1).number) == (["n1", "n2", "n3"], 3)


def test_the_oldest_avoided_node_is_used_first():
    run = Run(spares=2, is_busy=False)
    run.restart_gang(without=("n1",))
    run.restart_gang(without=("n0",))
    run.send(Cordon(nodes=("n4",)))
    run.restart_gang()
    assert run.nodes_of(1) == ["n1", "n2", "n3"]


def test_a_gang_without_a_hold_avoids_a_node_for_a_day():
    run = Run(is_busy=False)
    run.fill(1)
    run.restart_gang(without=("n1",))
    run.run(23 * HOUR)
    run.restart()
    assert not run.has_nodes and "it avoids n1" in run.details()
    run.run(HOUR)
    assert run.nodes_of(1) == ["n0", "n1", "n2"]


# ------------------------------------------------------------------------------------------------------------- restarts


@pytest.mark.parametrize(("trained_ms", "held_ms"), [(0, 10 * MINUTE), (HOUR, HOUR), (8 * HOUR, 3 * HOUR)])
def test_a_pause_keeps_the_nodes_for_the_period(trained_ms, held_ms):
    run = Run(trained_ms)
    run.restart_gang(pause=True)
    run.run(held_ms - MINUTE)
    assert not run.running(run.pending) and "it keeps 3 nodes for up to" in run.details()
    run.run(2 * MINUTE)
    assert run.running(run.pending) == run.pending


def test_a_smaller_gang_frees_the_rest():
    run = Run()
    run.restart_gang(2)
    assert len(run.nodes_of(1)) == 2 and len(run.running(run.pending)) == 1


def test_a_larger_gang_keeps_its_nodes_but_gets_no_precedence():
    run = Run()
    run.restart_gang(4)
    run.send(Cancel(workflow=run.jobs[0]))
    run.run(MINUTE)
    assert run.running([1, *run.pending]) == run.pending[:1] and "additional replicas" in run.details()
    assert "goes behind the queue" in run.details() and "ahead of the queue" not in run.details()
    run.send(*(Cancel(workflow=each) for each in run.pending))
    run.run(MINUTE)
    assert len(run.nodes_of(1)) == 4


@pytest.mark.scaled
@pytest.mark.parametrize("seed", effort.seeds([*range(4), 87315044], fresh=40))
def test_nobody_keeps_nodes_for_ever_without_progress(seed):
    """The gang is always behind the pending jobs in the queue, so only a hold can give it its nodes again.

    Its project sorts after theirs, because the name breaks ties between equal shares after a daemon restart.
    """
    rng = Random(seed)
    trained_ms = rng.choice((MINUTE, HOUR, 8 * HOUR))
    run = Run(trained_ms, spares=0, retry=Retry(1_000), project="training")
    end_ms = run.now_ms + max(min(trained_ms, 3 * HOUR), 30 * MINUTE) + 10 * MINUTE
    while run.has_nodes:
        assert run.now_ms < end_ms
        run.restart_gang(pause=rng.random() < 0.7)
        rng.choice((run.restart, lambda: run.send(Suspend(workflow=1)), lambda: run.fail_for(1, every_ms=SECOND)))()
        run.run(rng.randrange(9 * MINUTE))
        run.send(*[Resume(workflow=1)] * rng.randrange(2))
        run.run(SECOND)


# ---------------------------------------------------------------------------------------------------- hangs and goodput


def test_a_hang_is_neither_progress_nor_goodput():
    run = Run(0, retry=Retry(1_000), timeouts=Timeouts(idle_ms=10 * MINUTE))
    run.run(2 * HOUR)
    time = time_page([run.item(1)], 0, run.now_ms)
    assert len(run.of(ev.RecoveryStarted)) == 3 and not run.has_nodes
    assert (time.running_ms, time.lost_ms // MINUTE) == (0, 40)


def test_a_hang_during_each_save_is_no_progress():
    run = Run(0, is_busy=False, timeouts=Timeouts(idle_ms=10 * MINUTE))
    while run.has_nodes:
        assert run.now_ms < 4 * HOUR
        run.save()
        run.run(10 * MINUTE + 2 * SECOND)


def test_describe_states_the_repeated_work():
    run = Run(HOUR)
    run.run(23 * MINUTE)
    run.fail_for(MINUTE)
    time = time_page([run.item(1)], 0, run.now_ms)
    assert (time.repeated_ms, time.avoidable_ms, time.unconfirmed_ms) == (23 * MINUTE, 20 * MINUTE, 0)
    assert "every 5m would have saved up to 20m" in dict(time_facts(time))["Repeated work"]


def test_the_usual_time_between_checkpoints_is_no_stall():
    run = Run(HOUR, spares=0)
    assert [round(stalled_ms(run.item(1), run.now_ms + ms) / MINUTE) for ms in (HOUR, 2 * HOUR)] == [0, 60]
    run.fail_for(31 * MINUTE)
    assert stalled_ms(run.item(1), run.now_ms) > 30 * MINUTE


# --------------------------------------------------------------------------------------------------- steps of the clock


@pytest.mark.parametrize("by_ms", [20 * MINUTE, 48 * HOUR])
@pytest.mark.parametrize("since_crash_ms", [SECOND, 30 * MINUTE])
@pytest.mark.parametrize(("node", "retry"), [("", WINDOW), ("", Retry(1_000, jitter=0.0)), ("n1", WINDOW)])
def test_a_step_of_the_clock_uses_up_no_window_hold_or_avoidance(node, retry, since_crash_ms, by_ms):
    def outcome(step_ms):
        run = Run(spares=0, retry=retry)
        run.fail_for(since_crash_ms, node, every_ms=min(MINUTE, since_crash_ms))
        run.jump_clock(step_ms)
        run.send(ClockStepped(step_ms))
        avoided = run.item(1).avoided
        avoided_ms = [until_ms - run.now_ms for _, until_ms in avoided.entries]
        return stalled_ms(run.item(1), run.now_ms), avoided_ms, run.fail_for(4 * HOUR, node)

    assert outcome(by_ms) == outcome(0)


def test_a_step_back_and_its_reversal_use_up_no_window():
    run = Run(spares=0)
    run.fail_for(30 * MINUTE)
    before_ms = stalled_ms(run.item(1), run.now_ms)
    for by_ms in (-5 * HOUR, 5 * HOUR):
        run.jump_clock(by_ms)
        run.send(ClockStepped(by_ms))
        assert stalled_ms(run.item(1), run.state.now_ms) == before_ms
