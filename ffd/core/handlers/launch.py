"""Launch: an admitted item becomes an order for the runtime. Evaluates the task's expressions into plain values.

Called by `core.step`: `begin` reacts to an admission, the rest turns events into effects. What comes back is `observe`.
"""

from __future__ import annotations

from ffd.core import effects
from ffd.core import events as ev
from ffd.core.cache.cache_key import texts_of
from ffd.core.cluster.node_health import longest_ms, quarantine_timer
from ffd.core.expr import ExprError
from ffd.core.handlers.queue_timeouts import judge_workflow, recheck_feasibility, watch_all
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import Attempt, AttemptId, Cause, Item, Timer
from ffd.core.reports import Recovered
from ffd.core.spec import Retry, Task
from ffd.core.workflow.dag import has_queue_clock
from ffd.core.workflow.live import LiveWorkflow

LOST_COUNT = 1_000_000_000  # more workflows than lost commits can have held
LOST_HANDLES_COUNT = 1_000  # the same of one name, as far as people are concerned


def begin(work: StepContext, event: ev.ItemAdmitted) -> None:
    """Evaluate what the attempt needs; an expression that cannot be evaluated fails it before anything starts."""
    try:
        order = make_order(work, event.attempt)
    except ExprError as error:
        cause = Cause("input", str(error))
        work.emit(ev.AttemptEnded(event.attempt, "failed", cause, {}))
        return
    work.orders[event.attempt] = order
    work.emit(ev.AttemptLaunching(event.attempt))


def start(work: StepContext, event: ev.AttemptLaunching) -> None:
    """Effects of a launch: the order, and its timers."""
    work.effect(work.orders.pop(event.attempt))
    task = _if_timed(work, event.attempt)
    if task is None:
        return
    if has_queue_clock(task):
        work.effect(effects.ClearTimers(_waiting_as(event.attempt)))
    if task.timeouts.start_ms:
        work.effect(effects.SetTimer(Timer("start", event.attempt), work.now_ms + task.timeouts.start_ms))


def watch_run(work: StepContext, event: ev.AttemptRunning) -> None:
    """Timers of a running attempt."""
    task = _if_timed(work, event.attempt)
    if task is not None:
        _run_timers(work, event.attempt, task, work.now_ms)


def _if_timed(work: StepContext, attempt: AttemptId) -> Task | None:
    """The task of this attempt; None when no timer of it can be set: of most tasks none can."""
    found = work.state.find(attempt)
    assert found is not None, attempt.label()
    _, task, _ = found
    vertex = task.vertex
    return vertex.spec if vertex.is_timed else None


def stop(work: StepContext, event: ev.AttemptStopping) -> None:
    found = work.state.current(event.attempt)
    if found is not None:
        live, _, _, running = found
        stop = effects.Stop(event.attempt, len(running.places), event.grace_ms, event.cause.kind, live.row.project)
        work.effect(stop)


def settle(work: StepContext, event: ev.AttemptEnded) -> None:
    task = _if_timed(work, event.attempt)
    if task is not None and (task.timeouts.run_ms or task.timeouts.start_ms or task.timeouts.idle_ms):
        work.effect(effects.ClearTimers(event.attempt))
    work.effect(effects.Settled(event.attempt))


def wait_backoff(work: StepContext, event: ev.ItemBackedOff) -> None:
    work.effect(effects.SetTimer(Timer("backoff", event.attempt), event.retry_at_ms))


def watch_workflow(work: StepContext, event: ev.WorkflowStarted) -> None:
    _workflow_timer(work, work.state.workflows[event.workflow])


def watch_reopened(work: StepContext, event: ev.WorkflowReopened) -> None:
    """A new round: its time-out, and the waiting timers of items that are ready again."""
    live = work.state.workflows[event.workflow]
    _workflow_timer(work, live)
    judge_workflow(work, live)
    watch_all(work, live)


def forget(work: StepContext, event: ev.WorkflowForgotten) -> None:
    work.effect(effects.Forget(event.workflow))


# ---------------------------------------------------------------------------------------------------- the order


def make_order(work: StepContext, attempt: AttemptId) -> effects.Launch:
    """Everything a runtime must know to start the attempt. Deterministic: the same rows give the same order again.
    Raises ExprError."""
    found = work.state.current(attempt)
    assert found is not None
    live, live_task, _, running = found
    task, has_expressions = live_task.vertex.spec, live_task.vertex.has_expressions
    shared = work.contents.setdefault((attempt.workflow, attempt.task), {}) if has_expressions else {}
    argv, with_, env, files, workdir, checkpoint_path = texts_of(live, live_task, attempt.item, shared)
    return effects.Launch(
        attempt,
        live.handle,
        live.row.project,
        running.places,
        script=task.script,
        argv=argv,
        function=task.function,
        outputs=tuple(name for name in task.outputs if not task.is_artifact(name)) if task.function else (),
        with_=with_,
        env=env,
        files=files,
        workdir=workdir,
        base_dir=live.row.base_dir,
        image=task.image,
        resources=task.resources,
        launcher=task.gang.launcher,
        idle_ms=task.timeouts.idle_ms,
        keeps_checkpoint=task.checkpoint is not None,
        checkpoint_path=checkpoint_path,
        restored=running.restored,
        forgotten_count=live_task.row.forgotten_count,
        volumes=task.volumes,
        template=task.template,
        secrets=task.secrets,
        grace_ms=work.stop_grace_ms(task),
    )


def _make_inquiry(work: StepContext, attempt: AttemptId) -> effects.Launch:
    """An order to start nothing and report each replica as it is. Evaluates nothing: what runs was ordered before."""
    found = work.state.current(attempt)
    assert found is not None
    live, _, _, running = found
    task = live.dag.tasks[attempt.task]
    return effects.Launch(
        attempt,
        live.handle,
        live.row.project,
        running.places,
        script=task.script,
        function=task.function,
        base_dir=live.row.base_dir,
        resources=task.resources,
        launcher=task.gang.launcher,
        idle_ms=task.timeouts.idle_ms,
        report_only=True,
    )


# ----------------------------------------------------------------------------------------------------- restart


def recovered(work: StepContext, report: Recovered) -> None:
    """First input of a reign: say again whatever must be true outside. Every effect is idempotent, so saying too much
    does no harm; what lives without a committed attempt is stopped (S4). What an earlier version stored otherwise is
    stored anew (`core.storage_format`)."""
    if not work.state.has_node_rows:
        work.emit(ev.NodesChanged(work.state.nodes))
    for attempt, running, live in work.state.reserved():
        item = live.tasks[attempt.task].items[attempt.item]
        _say_again(work, attempt, item, running, live)
    recheck_feasibility(work, report)
    for live in work.state.workflows.values():
        _workflow_timer(work, live)
        _wait_backoffs(work, live)
        watch_all(work, live)
    for node in work.state.health.quarantined():
        until_at_ms = work.state.health.mark(node).until_at_ms
        latest_at_ms = work.now_ms + longest_ms(work.state.policy)
        work.effect(effects.SetTimer(quarantine_timer(node), min(until_at_ms, latest_at_ms)))
    for attempt, rank in report.living:
        if not work.state.is_live(attempt):
            work.effect(effects.Stop(attempt, rank + 1, 0, "cancelled"))
    if report.is_after_loss:
        # the time, so that a store that forgets everything does not begin with the same number each time
        next_workflow = max(work.state.next_workflow + LOST_COUNT, work.now_ms)
        highest = max(work.state.numbers.values(), default=0)
        first_number = (
            (highest // LOST_HANDLES_COUNT + 1) * LOST_HANDLES_COUNT + 1 if highest else 0
        )  # etl.7 -> etl.1001
        work.emit(ev.NumbersSkipped(next_workflow, first_number))


def _wait_backoffs(work: StepContext, live: LiveWorkflow) -> None:
    for name, task in live.tasks.items():
        for number, item in enumerate(task.items):
            if item.state == "backoff":
                attempt = AttemptId(live.row.id, name, number, item.number)
                latest_at_ms = work.now_ms + longest_backoff_ms(live.dag.tasks[name].retry)
                work.effect(effects.SetTimer(Timer("backoff", attempt), min(item.retry_at_ms, latest_at_ms)))


def _say_again(work: StepContext, attempt: AttemptId, item: Item, running: Attempt, live: LiveWorkflow) -> None:
    task = live.dag.tasks[attempt.task]
    if item.state == "launching":
        _launch_again(work, attempt, item, task)
        return
    work.effect(_make_inquiry(work, attempt))
    if item.state == "running":
        _run_timers(work, attempt, task, running.running_at_ms)
    elif running.stop_cause is not None:
        cause, project = running.stop_cause.kind, live.row.project
        work.effect(effects.Stop(attempt, len(running.places), running.stop_grace_ms, cause, project))


def _launch_again(work: StepContext, attempt: AttemptId, item: Item, task: Task) -> None:
    """The order may never have left. One that can no longer be made (an upgrade changed what is allowed) is stopped:
    one bad object must not keep the daemon from starting."""
    try:
        work.effect(make_order(work, attempt))
    except ExprError as error:
        work.emit(ev.AttemptStopping(attempt, Cause("input", str(error)), work.stop_grace_ms(task)))
        return
    if task.timeouts.start_ms:
        _set_timer(work, Timer("start", attempt), item.since_at_ms, task.timeouts.start_ms)


def _workflow_timer(work: StepContext, live: LiveWorkflow) -> None:
    if live.dag.spec.timeout_ms:
        timer = Timer("workflow", AttemptId(live.row.id, "", -1, 0))
        _set_timer(work, timer, live.row.started_at_ms, live.dag.spec.timeout_ms)


def _run_timers(work: StepContext, attempt: AttemptId, task: Task, since_at_ms: int) -> None:
    if task.timeouts.run_ms:
        _set_timer(work, Timer("run", attempt), since_at_ms, task.timeouts.run_ms)
    if task.timeouts.idle_ms:
        _set_timer(work, Timer("idle", attempt), since_at_ms, task.timeouts.idle_ms)


def _set_timer(work: StepContext, timer: Timer, since_at_ms: int, after_ms: int) -> None:
    """A start that lies ahead of now was stored under a clock that has been set back since: count from now then."""
    work.effect(effects.SetTimer(timer, min(since_at_ms, work.now_ms) + after_ms))


def longest_backoff_ms(retry: Retry) -> int:
    """No backoff lasts longer, whatever a stored instant says."""
    return round(retry.max_backoff_ms * (1 + retry.jitter))


def _waiting_as(attempt: AttemptId) -> AttemptId:
    """The name under which the item's waiting timers were set: the attempt before this one."""
    return AttemptId(attempt.workflow, attempt.task, attempt.item, attempt.attempt - 1)
