"""The table of contents of the product: what each input leads to, what follows from each event, what the shell must do.

    HANDLE  input -> stage      a command or report arrives
    REACT   event -> stages     what follows inside
    EFFECT  event -> effects    what must happen outside

`step` runs until quiet: inputs in order, each with all that follows from it (of a large workflow only a portion: the
others are for later steps); then one scheduling cycle. Called by `daemon.controller`, the simulation and the tests;
pure (law 2). A missing entry in HANDLE is a programming error.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from ffd.core import commands, effects, reports
from ffd.core import events as ev
from ffd.core.decision import Decision
from ffd.core.expr import Meter
from ffd.core.handlers import completion, control, launch, nodes, queue_timeouts, report_handlers
from ffd.core.handlers.step_context import StepContext
from ffd.core.handlers.submit import submit
from ffd.core.handlers.tenants import note_usage, remove_tenant, set_quota, set_tenant
from ffd.core.model import Cause
from ffd.core.scheduler.backfill import fulfil, promise
from ffd.core.scheduler.cycle import Cycle
from ffd.core.scheduler.proposal import Proposal, verify
from ffd.core.state.apply import State

Stage = Callable[[StepContext, Any], None]

HANDLE: dict[type, Stage] = {
    commands.Submit: submit,
    commands.Cancel: control.cancel,
    commands.Suspend: control.suspend,
    commands.Resume: control.resume,
    commands.Retry: control.retry,
    commands.SetPriority: control.set_priority,
    commands.Approve: control.approve,
    commands.Cordon: nodes.cordon,
    commands.Uncordon: nodes.uncordon,
    commands.Drain: nodes.drain,
    commands.SetTenant: set_tenant,
    commands.SetQuota: set_quota,
    commands.RemoveTenant: remove_tenant,
    reports.ReplicaStarted: report_handlers.replica_started,
    reports.ReplicaExited: report_handlers.replica_exited,
    reports.LaunchFailed: report_handlers.launch_failed,
    reports.InventoryReported: report_handlers.inventory_reported,
    reports.TimerFired: report_handlers.timer_fired,
    reports.OutputsReported: report_handlers.outputs_reported,
    reports.CheckpointReported: report_handlers.checkpoint_reported,
    reports.InputsRead: report_handlers.inputs_read,
    reports.Recovered: launch.recovered,
    reports.Poke: report_handlers.poked,
}

REACT: dict[type, Stage] = {
    ev.WorkflowStarted: completion.start_workflow,
    ev.WorkflowReopened: completion.reopen_workflow,
    ev.WorkflowDoomed: completion.abort_workflow,
    ev.WorkflowFinalizing: completion.finalize,
    ev.WorkflowEnded: completion.forget,
    ev.TaskApproved: completion.task_approved,
    ev.TaskOpened: queue_timeouts.judge_opened,
    ev.TaskEnded: completion.task_ended,
    ev.ItemAdmitted: launch.begin,
    ev.AttemptEnded: completion.attempt_ended,
    ev.ItemEnded: completion.item_ended,
    ev.NodeFailed: nodes.node_failed,
    ev.NodesChanged: queue_timeouts.recheck_feasibility,
    ev.TenantMoved: queue_timeouts.recheck_feasibility,
    ev.TenantRemoved: queue_timeouts.recheck_feasibility,
    ev.QuotaChanged: queue_timeouts.recheck_feasibility,
}

EFFECT: dict[type, Stage] = {
    ev.WorkflowStarted: launch.watch_workflow,
    ev.WorkflowResumed: queue_timeouts.watch_again,
    ev.WorkflowDoomed: queue_timeouts.watch_again,
    ev.WorkflowReopened: launch.watch_reopened,
    ev.WorkflowForgotten: launch.forget,
    ev.TaskOpened: queue_timeouts.watch_opened,
    ev.AttemptLaunching: launch.start,
    ev.AttemptRunning: launch.watch_run,
    ev.AttemptStopping: launch.stop,
    ev.AttemptEnded: launch.settle,
    ev.ItemBackedOff: launch.wait_backoff,
    ev.ItemReady: queue_timeouts.watch_ready,
    ev.ItemQueued: queue_timeouts.watch_ready,
    ev.NodeQuarantined: nodes.watch_quarantine,
    ev.NodeUncordoned: nodes.forget_quarantine,
}


def step(
    state: State, inputs: Sequence[commands.AnyCommand | reports.AnyReport], now_ms: int, *, keeps_rows: bool = True
) -> Decision:
    """Decide what follows from `inputs`, at the instant `now_ms`. Changes `state` (through its door only). Who stores
    nothing (a simulation) need not have the rows noted and encoded.

    Raises IllegalTransition or KeyError on a bug of ours; then `state` must be thrown away and loaded again."""
    work = StepContext(state, now_ms)
    state.keeps_rows = keeps_rows
    state.now_ms = max(state.now_ms, now_ms)
    state.tenancy.advance(state.now_ms)
    for work.input_index, given in enumerate(inputs):
        work.meter = Meter()
        HANDLE[type(given)](work, given)
        _run_until_quiet(work)
    work.input_index = -1
    while state.unfinished or state.leaving:
        completion.resume_deferred_work(work)
        _run_until_quiet(work)
        if work.room <= 0 or not any(left.recall for left in state.unfinished.values()):
            break  # else known results of some led to others
    is_done = _schedule(work)
    if state.turns:
        queue_timeouts.begin_turns(work)
        _run_until_quiet(work)
    if not is_done or state.unfinished or state.leaving:
        work.effect(effects.Again())
    note_usage(work)
    rows, listings = state.take_rows() if keeps_rows else state.drop_rows()
    return Decision(work.events, work.effects, work.answers, rows, listings)


def _run_until_quiet(work: StepContext) -> None:
    """Effects of an event come before what it leads to: a Launch is said before the Stop that follows from it."""
    events, effect, react = work.events, EFFECT.get, REACT.get
    while work.done_count < len(events):
        event = events[work.done_count]
        work.done_count += 1
        kind = type(event)
        stage = effect(kind)
        if stage is not None:
            stage(work, event)
        stage = react(kind)
        if stage is not None:
            stage(work, event)


def _schedule(work: StepContext) -> bool:
    """One coalesced cycle a step; what it admits may fail at once and free space again, hence the loop. A proposal that
    does not hold (a bug) is left for a later step, so that planner and applier never chase each other. False: it used
    up its budget before it had looked at all that waits."""
    state = work.state
    is_sound = True
    while is_sound and state.wants_cycle():
        state.lanes.is_dirty = False
        state.lanes.seen_version = state.space.version
        cycle = Cycle(state, state.now_ms)  # not set back with the clock: what is overdue stays so
        while (proposal := cycle.next()) is not None:
            if verify(state, proposal):
                _carry_out(work, proposal)
            else:
                cycle.refuse(proposal)
                is_sound = False
        _run_until_quiet(work)
        state.lanes.drop_empty()
        if cycle.is_loosened or any(not shape.kinds_count for shape in state.reservations):
            state.lanes.is_dirty = True  # one that is kept for nobody any more makes room for another
        if not cycle.is_done:
            state.lanes.is_dirty = True  # whatever comes next goes on where this one stopped
            return False
        state.lanes.news = cycle.put_off()
    if not is_sound or state.lanes.news:
        state.lanes.is_dirty = True  # it is their turn with the next step
    return True


def _carry_out(work: StepContext, proposal: Proposal) -> None:
    state = work.state
    if proposal.promise is not None:
        promise(state, proposal.promise)
    for victim in proposal.victims:
        cause = Cause("preempted", "it makes room for a gang that goes first")
        task = state.workflows[victim.workflow].dag.tasks[victim.task]
        work.emit(ev.AttemptStopping(victim, cause, work.stop_grace_ms(task)))
    if proposal.promise is None:
        fulfil(state, proposal.lane, proposal.places)  # the next of its kind waits for its own
        work.emit(ev.ItemAdmitted(proposal.attempt, proposal.places))
