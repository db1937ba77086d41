"""Test the responses, errors and effect order of `step`, and edge cases that the golden transcripts do not cover."""

from typing import Any

import pytest
from msgspec.structs import replace

from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core import reports as rp
from ffd.core.commands import Accepted, Cancel, Done, Resume, Retry, SetPriority, Suspend
from ffd.core.handlers.completion import backoff_ms
from ffd.core.limits import Limits
from ffd.core.model import AttemptId, Cause, Timer
from ffd.core.spec import Checkpoint, Gang, Timeouts
from ffd.core.spec import Retry as RetryRule
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.errors import Refusal, Unavailable
from ffd.testing.builders import attempt, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

ONE_TASK = spec(task("a"))


def started(*tasks: Any, count: int = 1, limits: Limits | None = None, **fields: Any) -> State:
    """Build a state in which a workflow with these tasks has just been submitted."""
    state = State(limits)
    step(state, [rp.InventoryReported(nodes(count)), submit(spec(*tasks, **fields))], 1_000)
    return state


def kinds(effects: list[Any]) -> list[str]:
    return [type(effect).__name__ for effect in effects]


# ----------------------------------------------------------------------------------------------------------- answers


def test_each_answer_carries_its_input_index() -> None:
    state = State()
    decision = step(
        state,
        [rp.Poke(), submit(ONE_TASK), Cancel(workflow=9), submit(ONE_TASK), SetPriority(workflow=1, priority=3)],
        1,
    )
    assert [index for index, _ in decision.answers] == [1, 2, 3, 4]
    first, rejected, second, done = (answer for _, answer in decision.answers)
    assert first == Accepted(1, "demo.1", "default") and second == Accepted(2, "demo.2", "default")
    assert isinstance(rejected, Refusal) and rejected.code == "conflict"
    assert done == Done(1, "demo.1", "running")


def test_handles_are_numbered_per_project_and_name() -> None:
    state = State()
    inputs = [
        submit(ONE_TASK),
        submit(ONE_TASK, project="x/y"),
        submit(spec(task("a"), name="other")),
        submit(ONE_TASK),
    ]
    handles = [answer.handle for _, answer in step(state, inputs, 1).answers if isinstance(answer, Accepted)]
    assert handles == ["demo.1", "demo.1", "other.1", "demo.2"]


def test_unknown_input_type_raises() -> None:
    with pytest.raises(KeyError):
        step(State(), ["hello"], 1)  # type: ignore[list-item]


def test_idle_step_returns_empty_decision() -> None:
    decision = step(State(), [rp.Poke()], 1)
    assert not decision.events and not decision.effects and not decision.answers and not decision.listings


@pytest.mark.parametrize(
    ("limits", "field"),
    [
        (Limits(live_workflows_count=1), "limits.live_workflows_count"),
        (Limits(live_tasks_count=3), "limits.live_tasks_count"),
    ],
)
def test_submit_over_limit_names_limit_and_changes_nothing(limits: Limits, field: str) -> None:
    state = started(task("a"), task("b"), limits=limits)
    decision = step(state, [submit(spec(task("a"), task("b")), key="k")], 1)
    ((_, error),) = decision.answers
    assert isinstance(error, Refusal) and (error.code, error.field) == ("limit", field)
    assert not decision.events and not state.keys


def test_retry_over_limit_is_rejected() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(exit_code=1)}, limits=Limits(live_workflows_count=1))
    cluster.send(submit(ONE_TASK))
    cluster.run()
    cluster.send(submit(spec(task("b"))))
    (error,) = cluster.send(Retry(workflow=1))
    assert isinstance(error, Refusal) and error.field == "limits.live_workflows_count"


def test_live_task_limit_counts_items_across_workflows() -> None:
    """A fan-out that would exceed the limit fails with an error that names the limit."""
    state = started(task("a", foreach=tuple(range(8))), limits=Limits(live_tasks_count=10))
    decision = step(state, [submit(spec(task("b", foreach=(1, 2, 3))))], 1)
    (ended,) = [event for event in decision.events if isinstance(event, ev.TaskEnded)]
    assert (
        ended.state == "failed"
        and ended.cause
        and "limits.live_tasks_count leaves room for only 2" in ended.cause.message
    )


# ------------------------------------------------------------------------------------------------- idempotency keys


def test_repeated_key_returns_original_answer() -> None:
    state = State()
    command = submit(ONE_TASK, key="k", payload_digest="p")
    answers = [answer for _, answer in step(state, [command, command], 1).answers]
    assert answers == [Accepted(1, "demo.1", "default"), Accepted(1, "demo.1", "default", duplicate=True)]
    assert len(state.workflows) == 1


def test_key_reused_with_different_payload_is_conflict() -> None:
    state = State()
    step(state, [submit(ONE_TASK, key="k", payload_digest="p")], 1)
    ((_, error),) = step(state, [submit(ONE_TASK, key="k", payload_digest="q")], 1).answers
    assert isinstance(error, Refusal) and (error.code, error.field) == ("conflict", "key")
    assert len(state.workflows) == 1


def test_keys_are_scoped_to_project_and_command() -> None:
    state = State()
    step(state, [submit(ONE_TASK, key="k", payload_digest="p")], 1)
    inputs = [
        submit(ONE_TASK, key="k", payload_digest="q", project="x"),
        Cancel(workflow=1, key="k", payload_digest="r"),
    ]
    assert [getattr(answer, "duplicate", None) for _, answer in step(state, inputs, 1).answers] == [False, False]


@pytest.mark.parametrize("command", [Cancel, Suspend, Resume, SetPriority])
def test_every_command_remembers_its_key(command: Any) -> None:
    state = started(task("a"))
    fields = {"priority": 7} if command is SetPriority else {}
    request = command(workflow=1, key="k", payload_digest="p", **fields)
    answers = [answer for _, answer in step(state, [request, request, replace(request, payload_digest="q")], 1).answers]
    assert [getattr(answer, "duplicate", None) for answer in answers] == [False, True, None]


def test_duplicate_submit_of_ended_workflow_returns_no_handle() -> None:
    cluster = Cluster(nodes(), {})
    cluster.send(submit(ONE_TASK, key="k"))
    cluster.run()
    assert cluster.send(submit(ONE_TASK, key="k")) == [Accepted(1, "", "default", duplicate=True)]


# ----------------------------------------------------------------------------------------------------------- control


@pytest.mark.parametrize("command", [Cancel, Suspend, Resume])
def test_command_for_ended_workflow_is_conflict(command: Any) -> None:
    ((_, error),) = step(State(), [command(workflow=5)], 1).answers
    assert isinstance(error, Refusal) and error.code == "conflict"


def test_retry_of_workflow_ending_in_same_step_returns_unavailable() -> None:
    state = started(task("a"))
    answers = step(state, [rp.ReplicaExited(attempt("a"), 0, exit_code=1), Retry(workflow=1)], 2).answers
    assert isinstance(answers[0][1], Unavailable)


def test_a_retry_of_an_unknown_workflow_is_not_found() -> None:
    cluster = Cluster(nodes(), {})
    (error,) = cluster.send(Retry(workflow=77))
    assert isinstance(error, Refusal) and error.code == "not_found"


@pytest.mark.parametrize("priority", [-1, 1001])
def test_out_of_range_priority_is_rejected(priority: int) -> None:
    state = State()
    inputs = [submit(ONE_TASK, priority=priority), submit(ONE_TASK), SetPriority(workflow=1, priority=priority)]
    answers = [answer for _, answer in step(state, inputs, 1).answers]
    assert [getattr(answer, "field", "") for answer in answers] == ["priority", "", "priority"]


def test_repeated_cancel_lets_suspended_workflow_finish() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=9_000)})
    cluster.send(submit(spec(task("a"), finally_tasks=[task("f")])))
    cluster.send(Cancel(workflow=1), Suspend(workflow=1))
    cluster.run(2_000)
    assert cluster.states()["f"] == "open"
    cluster.send(Cancel(workflow=1))
    cluster.run()
    assert cluster.states() == {"": "cancelled", "a": "cancelled", "f": "succeeded"}


def test_cancel_overrides_failure_in_progress() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(exit_code=1), "b": Behaviour(run_ms=9_000, stop_ms=3_000)})
    cluster.send(submit(spec(task("a"), task("b"))))
    cluster.run(1_500)
    cluster.send(Cancel(workflow=1, by="ann"))
    cluster.run()
    assert cluster.states() == {"": "cancelled", "a": "failed", "b": "cancelled"}


# ------------------------------------------------------------------------------------------------------ order, depth


def test_launch_effect_precedes_resulting_stop() -> None:
    state = State()
    step(
        state,
        [
            submit(
                spec(
                    task("bad", bindings={"X": "tasks.no.outputs.x"}, needs="no"),
                    task("no", outputs={"x": "int"}),
                    task("b", "no"),
                )
            )
        ],
        1,
    )
    step(state, [rp.InventoryReported(nodes())], 1)
    decision = step(state, [rp.ReplicaExited(attempt("no"), 0, exit_code=0)], 2)
    assert [kind for kind in kinds(decision.effects) if kind in ("Launch", "Stop")] == ["Launch", "Stop"]


def test_deep_and_wide_workflows_do_not_recurse() -> None:
    """The workflow has a chain of 3,000 skipped tasks and one task that depends on all of them."""
    count = 3_000
    chain = [
        task(f"c{number}", f"c{number - 1}" if number else (), when="" if number else "false")
        for number in range(count)
    ]
    wide = task("wide", {f"c{number}": "done" for number in range(count)})
    state = State()
    events = step(state, [submit(spec(*chain, wide))], 1).events
    while state.deferred_work:
        events += step(state, [rp.Poke()], 1).events
    skipped = [event for event in events if isinstance(event, ev.TaskEnded) and event.state == "skipped"]
    assert len(skipped) == count and state.workflows[1].tasks["wide"].row.state == "open"


def test_workflow_without_runnable_tasks_ends_in_submit_step() -> None:
    """Skipped tasks, empty fan-outs and expression errors are all resolved at submission."""
    state = State()
    command = submit(
        spec(
            task("skipped", when="false"),
            task("empty", foreach=()),
            task("broken", when="1 / 0 > 1"),
            task("next", "empty"),
        )
    )
    decision = step(state, [command], 1)
    ended = [event for event in decision.events if isinstance(event, ev.WorkflowEnded)]
    assert [event.state for event in ended] == ["failed"] and not state.workflows


# -------------------------------------------------------------------------------------------------------------- reports


def test_stale_reports_are_counted_and_acknowledged() -> None:
    state = started(task("a"))
    for stale in (attempt("a", 2), attempt("a", 0), attempt("a", 1, item=5), attempt("b"), attempt("a", workflow=9)):
        decision = step(state, [rp.ReplicaExited(stale, 0, exit_code=0), rp.LaunchFailed(stale, 0, "launch", "")], 2)
        assert not decision.events and decision.effects == [ef.Settled(stale)] * 2
    assert state.stale_count == 10


def test_replica_of_stale_attempt_is_stopped() -> None:
    """This happens when a lost node returns with its replicas still running (S3)."""
    state = started(task("a"))
    decision = step(state, [rp.ReplicaStarted(attempt("a", 7), 2)], 2)
    assert decision.effects == [ef.Stop(attempt("a", 7), 3, 0, "cancelled")] and not decision.events


def test_sdk_calls_from_stale_attempt_are_rejected_as_superseded() -> None:
    state = started(task("a", outputs={"x": "int"}))
    inputs = [rp.OutputsReported(attempt("a", 2), {"x": 1}), rp.CheckpointReported(attempt("a", 2), {})]
    answers = [answer for _, answer in step(state, inputs, 2).answers]
    assert [answer.code for answer in answers if isinstance(answer, Refusal)] == ["superseded", "superseded"]


def test_invalid_sdk_output_warns_without_failing_task() -> None:
    state = started(task("a", outputs={"x": "int", "z": "int"}))
    inputs = [rp.OutputsReported(attempt("a"), {"x": "1"}), rp.OutputsReported(attempt("a"), {"y": 1})]
    decision = step(state, [*inputs, *inputs], 2)
    assert [answer for _, answer in decision.answers] == [None] * 4
    assert kinds(decision.events) == ["OutputsSet"] * 2, "a repeated call adds nothing"
    decision = step(state, [rp.OutputsReported(attempt("a"), {"x": 1}), rp.ReplicaExited(attempt("a"), 0, 0)], 3)
    (ended,) = [event for event in decision.events if isinstance(event, ev.AttemptEnded)]
    assert ended.outcome == "succeeded"
    assert set(ended.warnings or ()) == {"y", "z"}, "a valid x must clear the warning about the invalid x"


@pytest.mark.parametrize(("old", "new"), [(1, True), (False, 0), (1, 1.0), ({"a": [0]}, {"a": [False]}), (0.0, -0.0)])
def test_an_output_is_replaced_by_an_equal_value_of_another_type(old: object, new: object) -> None:
    state = started(task("a", outputs={"x": "json"}))
    decision = step(state, [rp.OutputsReported(attempt("a"), {"x": value}) for value in (old, new, new)], 2)
    assert kinds(decision.events) == ["OutputsSet"] * 2
    assert repr(state.workflows[1].tasks["a"].items[0].live.outputs) == repr({"x": new})


def test_one_replicas_start_is_stored() -> None:
    state = started(task("a", gang=Gang(2)), count=2)
    decision = step(state, [rp.ReplicaStarted(attempt("a"), 1)], 2)
    assert list(decision.rows.items) == [(1, "a", 0)], "S22 the changed item must be stored"


def test_oversized_sdk_output_is_rejected() -> None:
    state = started(task("a", outputs={"x": "json"}))
    decision = step(state, [rp.OutputsReported(attempt("a"), {"x": "x" * (2 << 20)})], 2)
    assert [getattr(answer, "code", None) for _, answer in decision.answers] == ["limit"] and not decision.events


def test_unserializable_sdk_checkpoint_is_rejected() -> None:
    state = started(task("a"))
    decision = step(state, [rp.CheckpointReported(attempt("a"), {"random_state": 1 << 100})], 2)
    ((_, answer),) = decision.answers
    assert isinstance(answer, Refusal) and answer.field == "checkpoint" and "64 bits" in answer.message
    assert not decision.events


@pytest.mark.parametrize("rank", [-1, 3, 99])
def test_out_of_range_rank_is_ignored(rank: int) -> None:
    state = started(task("g", replicas=3))
    inputs = [
        rp.ReplicaStarted(attempt("g"), rank),
        rp.ReplicaExited(attempt("g"), rank, exit_code=1),
        rp.LaunchFailed(attempt("g"), rank, "launch", ""),
    ]
    assert not step(state, inputs, 2).events


def test_a_rank_that_started_and_ended_is_counted_once() -> None:
    """The gang is still launching after three reports, because they cover only two of its three ranks."""
    state = started(task("g", replicas=3))
    g = attempt("g")
    inputs = [rp.ReplicaStarted(g, 0), rp.ReplicaExited(g, 0, exit_code=0), rp.ReplicaStarted(g, 1)]
    step(state, inputs, 2)
    assert state.workflows[1].tasks["g"].items[0].state == "launching"
    step(state, [rp.ReplicaExited(g, 2, exit_code=0)], 3)
    assert state.workflows[1].tasks["g"].items[0].state == "running"


@pytest.mark.parametrize("kind", ["leader-done", "cancelled", "need", "anything"])
def test_runtime_cannot_report_internal_cause_kinds(kind: str) -> None:
    """`leader-done` would make a failed gang succeed."""
    state = started(task("g", gang=Gang(replicas=2, success="leader")))
    step(state, [rp.ReplicaExited(attempt("g"), 1, kind=kind)], 2)
    decision = step(state, [rp.ReplicaExited(attempt("g"), 0, signal=15)], 3)
    (ended,) = [event for event in decision.events if isinstance(event, ev.AttemptEnded)]
    assert ended.outcome == "failed" and ended.cause and ended.cause.kind == "error"


def test_log_tail_is_truncated_from_start() -> None:
    state = started(task("a"), limits=Limits(tail_bytes=7))
    decision = step(state, [rp.ReplicaExited(attempt("a"), 0, exit_code=1, tail="ääää the end")], 2)
    (ended,) = [event for event in decision.events if isinstance(event, ev.AttemptEnded)]
    assert ended.cause and ended.cause.tail == "the end"
    cut = started(task("a"), limits=Limits(tail_bytes=3))
    decision = step(cut, [rp.ReplicaExited(attempt("a"), 0, exit_code=1, tail="ää")], 2)
    (ended,) = [event for event in decision.events if isinstance(event, ev.AttemptEnded)]
    assert ended.cause and ended.cause.tail == "ä"


def test_timer_for_other_attempt_or_state_is_ignored() -> None:
    limits = Timeouts(run_ms=10, start_ms=10, idle_ms=10, queue_ms=10)
    state = started(task("a", timeouts=limits, gang=Gang(replicas=2, min_replicas=1)))
    step(state, [rp.ReplicaStarted(attempt("a"), 0), rp.ReplicaStarted(attempt("a"), 1)], 2)
    old = [
        Timer(kind, attempt("a", number))
        for kind in ("run", "start", "idle", "backoff", "queue", "wait")
        for number in (0, 2)
    ]
    now = [Timer(kind, attempt("a", 1)) for kind in ("start", "backoff", "queue", "wait")]
    gone = [Timer("workflow", AttemptId(9, "", -1, 0))]
    decision = step(state, [rp.TimerFired(timer) for timer in (*old, *now, *gone)], 3)
    assert not decision.events and not decision.effects


def test_timer_from_before_retry_is_rescheduled_to_new_deadline() -> None:
    """A retried workflow reuses the IDs of its queue and workflow timers."""
    cluster = Cluster(nodes(1, slot_count=1), {"a": Behaviour(exit_code=1, run_ms=100)})
    cluster.send(submit(spec(task("a", timeouts=Timeouts(queue_ms=5_000)), timeout_ms=9_000)))
    cluster.run()
    cluster.send(submit(spec(task("holder"))))
    cluster.send(Retry(workflow=1))
    old = [Timer("queue", attempt("a", 1)), Timer("workflow", AttemptId(1, "", -1, 0))]
    decision = step(cluster.state, [rp.TimerFired(timer) for timer in old], cluster.now_ms + 10)
    due = [cluster.now_ms + 5_000, cluster.now_ms + 9_000]
    assert decision.effects == [ef.SetTimer(*pair) for pair in zip(old, due, strict=True)] and not decision.events


def test_idle_timer_is_rescheduled_from_last_activity() -> None:
    state = started(task("a", timeouts=Timeouts(idle_ms=500)))
    step(state, [rp.ReplicaStarted(attempt("a"), 0)], 2_000)
    timer = Timer("idle", attempt("a"))
    decision = step(state, [rp.TimerFired(timer, active_at_ms=2_400)], 2_500)
    assert decision.effects == [ef.SetTimer(timer, 2_900)] and not decision.events
    decision = step(state, [rp.TimerFired(timer, active_at_ms=2_400)], 2_900)
    assert [type(event) for event in decision.events] == [ev.AttemptStopping, ev.AttemptHung]


def test_stop_uses_checkpoint_grace_period() -> None:
    for checkpoint, grace_ms in ((None, Limits().stop_grace_ms), (Checkpoint(grace_ms=77_000), 77_000)):
        state = started(task("a", checkpoint=checkpoint))
        decision = step(state, [Cancel(workflow=1)], 2)
        assert [effect.grace_ms for effect in decision.effects if isinstance(effect, ef.Stop)] == [grace_ms]


# ----------------------------------------------------------------------------------------------------------- backoff


def test_backoff_jitter_is_spread_out_and_deterministic() -> None:
    rule = RetryRule(backoff_ms=1_000, jitter=0.1)
    delays = [backoff_ms(rule, 1, attempt("a", number)) for number in range(1, 200)]
    assert delays == [backoff_ms(rule, 1, attempt("a", number)) for number in range(1, 200)]
    assert 900 <= min(delays) < 920 and 1_080 < max(delays) <= 1_100


@pytest.mark.parametrize(
    ("kind", "max_ms", "pauses_s"),
    [("node-lost", 300_000, [1, 2, 4]), ("image-pull", 300_000, [60, 120, 240, 300]), ("image-pull", 5_000, [5, 5])],
)
def test_infra_backoff_depends_on_cause_and_releases_allocation(kind: Any, max_ms: int, pauses_s: list[int]) -> None:
    state = started(task("a", retry=RetryRule(jitter=0, max_backoff_ms=max_ms)))
    now_ms = 2_000
    for number, pause_s in enumerate(pauses_s, 1):
        decision = step(state, [rp.LaunchFailed(attempt("a", number), 0, kind, "no answer", now_ms)], now_ms)
        (backed_off,) = [event for event in decision.events if isinstance(event, ev.ItemBackedOff)]
        assert backed_off.retry_at_ms - now_ms == pause_s * 1_000 and backed_off.infra
        assert not state.allocation_count
        now_ms = backed_off.retry_at_ms
        step(state, [rp.TimerFired(Timer("backoff", attempt("a", number)), now_ms)], now_ms)


def test_backoff_never_overflows_or_goes_negative() -> None:
    assert (
        backoff_ms(RetryRule(backoff_ms=10, factor=1e9, jitter=0, max_backoff_ms=5_000), 1_000, attempt("a")) == 5_000
    )
    assert backoff_ms(RetryRule(backoff_ms=10, factor=0.5, jitter=0), 4, attempt("a")) == 1
    assert backoff_ms(RetryRule(backoff_ms=10, jitter=5.0), 1, attempt("a", 3)) >= 0


# ----------------------------------------------------------------------------------------------------------- restart


def recovery_effects(cluster: Cluster, *live_replicas: tuple[AttemptId, int]) -> list[Any]:
    """Return the effects that a new controller emits during recovery."""
    state = State.load(cluster.ledger.loadable())
    return list(step(state, [rp.Recovered(live_replicas)], cluster.now_ms).effects)


def test_recovery_resends_unconfirmed_launch() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(start_ms=5_000)})
    cluster.send(submit(spec(task("a", timeouts=Timeouts(start_ms=9_000)))))
    launch = cluster.launch_requests[attempt("a")]
    assert recovery_effects(cluster) == [launch, ef.SetTimer(Timer("start", attempt("a")), 9_000)]


def test_recovery_requests_status_of_running_attempts() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=50_000)})
    cluster.send(submit(spec(task("a", timeouts=Timeouts(run_ms=9_000, idle_ms=4_000)))))
    cluster.run(1_000)
    launch, run, idle = recovery_effects(cluster, (attempt("a"), 0))
    assert isinstance(launch, ef.Launch) and launch.report_only
    assert (run, idle) == (
        ef.SetTimer(Timer("run", attempt("a")), 9_100),
        ef.SetTimer(Timer("idle", attempt("a")), cluster.now_ms + 90_000),
    )


def test_recovery_resends_stop() -> None:
    cluster = Cluster(nodes(), {"g": Behaviour(run_ms=50_000, stop_ms=9_000)})
    cluster.send(submit(spec(task("g", replicas=2))))
    cluster.run(1_000)
    cluster.send(Cancel(workflow=1))
    launch, stop = recovery_effects(cluster, (attempt("g"), 0))
    assert launch.report_only
    assert stop == ef.Stop(attempt("g"), 2, Limits().stop_grace_ms, "cancelled", "default")


def test_recovery_restores_timers_of_pending_items() -> None:
    cluster = Cluster(nodes(1, slot_count=1), {"a": Behaviour(exit_code=1), "b": Behaviour(run_ms=50_000)})
    waiting = Timeouts(queue_ms=60_000)
    cluster.send(
        submit(spec(task("a", retries=1), task("b"), task("c", timeouts=waiting), timeout_ms=90_000, fail_fast=False))
    )
    cluster.run(1_500)
    (backed_off,) = cluster.of(ev.ItemBackedOff)
    effects = recovery_effects(cluster)
    assert [effect for effect in effects if isinstance(effect, ef.SetTimer)] == [
        ef.SetTimer(Timer("workflow", AttemptId(1, "", -1, 0)), 90_000),
        ef.SetTimer(Timer("backoff", attempt("a")), backed_off.retry_at_ms),
        ef.SetTimer(Timer("queue", attempt("c", 0)), 60_000),
    ]


def test_recovery_stops_orphaned_replicas() -> None:
    """A replica is orphaned if its launch was never committed or its attempt has ended (S4)."""
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=50_000)})
    cluster.send(submit(ONE_TASK))
    cluster.run(1_000)
    orphans = ((attempt("a", 2), 1), (attempt("x", workflow=7), 0))
    effects = recovery_effects(cluster, (attempt("a"), 0), *orphans)
    assert [effect for effect in effects if isinstance(effect, ef.Stop)] == [
        ef.Stop(attempt("a", 2), 2, 0, "cancelled"),
        ef.Stop(attempt("x", workflow=7), 1, 0, "cancelled"),
    ]


def test_recovery_survives_launch_request_that_cannot_be_rebuilt() -> None:
    """If an upgrade makes an expression invalid, the daemon still starts and stops only that attempt (R6)."""
    cluster = Cluster(nodes(), {"a": Behaviour(outputs={"x": "1"}), "b": Behaviour(start_ms=50_000)})
    cluster.send(submit(spec(task("a", outputs={"x": "int"}), task("b", "a", bindings={"X": "tasks.a.outputs.x"}))))
    cluster.run(2_000)
    state = State.load(cluster.ledger.loadable())
    state.workflows[1].tasks["a"].items[0].outputs = {}
    decision = step(state, [rp.Recovered(())], cluster.now_ms)
    assert kinds(decision.effects) == ["Stop"]
    (stopping,) = [event for event in decision.events if isinstance(event, ev.AttemptStopping)]
    assert stopping.cause == Cause("input", "`tasks.a.outputs.x` has no value: a succeeded without it", lost_input="")


def test_retried_items_have_their_queue_timers() -> None:
    """After a retry, an item's queue timer is identified by its last attempt."""
    cluster = Cluster(nodes(1, slot_count=1), {"a": Behaviour(exit_code=1)})
    cluster.send(submit(spec(task("a", timeouts=Timeouts(queue_ms=5_000)))))
    cluster.run()
    before = len(cluster.effects)
    cluster.send(Retry(workflow=1))
    timer = Timer("queue", attempt("a", 1))
    assert ef.SetTimer(timer, cluster.now_ms + 5_000) in cluster.effects[before:]
