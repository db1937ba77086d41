"""Set the queue timers (`timeout.queue`, `gang.wait`) and track when items get a `max_parallel` slot.

    ready ──► waiting for a max_parallel slot ──► waiting for resources ──► admitted
              (timers do not run)                 (timers run, unless the workflow is suspended)

A task that cannot run with the current nodes and quotas does not take a `max_parallel` slot. If it becomes feasible
later, it waits for a slot like any other task. Expired timers are handled in `report_handlers`.
"""

from __future__ import annotations

from collections.abc import Iterable

from ffd.core import effects
from ffd.core import events as ev
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import AttemptId, Timer
from ffd.core.scheduler.feasibility import unschedulable_reason
from ffd.core.workflow.dag import has_queue_timer
from ffd.core.workflow.live import LiveWorkflow


def watch_opened(work: StepContext, event: ev.TaskOpened) -> None:
    live = work.state.workflows[event.workflow]
    task = live.tasks[event.task]
    if task.vertex.is_timed and not task.row.again_round:  # retried items get their timers in `watch_ready`
        watch(work, live, event.task, range(event.item_count))


def watch_ready(work: StepContext, event: ev.ItemReady | ev.ItemQueued) -> None:
    attempt = event.attempt
    watch(work, work.state.workflows[attempt.workflow], attempt.task, (attempt.item,))


def watch_again(work: StepContext, event: ev.WorkflowResumed | ev.WorkflowDoomed) -> None:
    """Restart the queue timers that were paused while the workflow was suspended."""
    watch_all(work, work.state.workflows[event.workflow])


def watch_all(work: StepContext, live: LiveWorkflow) -> None:
    """Set the queue timers of all ready items in the workflow that can still start."""
    for name, task in live.tasks.items():
        if task.vertex.is_timed and task.row.state == "open" and not live.is_aborted(name):
            watch(work, live, name, (number for number, item in enumerate(task.items) if item.state == "ready"))


def watch(work: StepContext, live: LiveWorkflow, name: str, numbers: Iterable[int]) -> None:
    """Set the queue timers of the given ready items.

    Items that are blocked by suspension or `max_parallel` are skipped, and get their timers once they are unblocked. If
    a stored start time is in the future because the clock was set back, the timer counts from now.
    """
    task, items = live.dag.tasks[name], live.tasks[name].items
    if not has_queue_timer(task):
        return
    for number in numbers:
        since_ms = live.waits_since_ms(name, number)
        if since_ms is None:
            continue
        since_ms = min(since_ms, work.now_ms)
        attempt = AttemptId(live.row.id, name, number, items[number].number)  # timers use the previous attempt's ID
        if task.timeouts.queue_ms:
            work.effect(effects.SetTimer(Timer("queue", attempt), since_ms + task.timeouts.queue_ms))
        if task.gang.min_replicas:
            work.effect(effects.SetTimer(Timer("wait", attempt), since_ms + task.gang.wait_ms))


def mark_queued_items(work: StepContext) -> None:
    """Emit `ItemQueued` for the items that got a `max_parallel` slot in this step but were not admitted.

    This runs at the end of a step and marks the start of each item's queue time.
    """
    state = work.state
    turns, state.slot_grants = state.slot_grants, []
    for workflow, name, numbers in turns:
        live = state.workflows.get(workflow)
        items = live.tasks[name].items if live is not None else ()
        for number in numbers:
            item = items[number] if number < len(items) else None
            if live is None or item is None or item.state != "ready" or not live.holds_slot(name, number):
                continue
            if item.queued_at_ms != work.now_ms:  # skip duplicates
                work.emit(ev.ItemQueued(AttemptId(workflow, name, number, item.number)))


# ------------------------------------------------------------------------------------------------- infeasible tasks


def check_task_feasibility(work: StepContext, event: ev.TaskOpened) -> None:
    live = work.state.workflows[event.workflow]
    if live.dag.has_bounds:
        _update_feasibility(work, live, event.task)


def recheck_feasibility(work: StepContext, cause: object) -> None:
    """Re-evaluate which tasks can ever run, after a change to the nodes, quotas or tenants."""
    for live in work.state.workflows.values():
        check_workflow_feasibility(work, live)


def check_workflow_feasibility(work: StepContext, live: LiveWorkflow) -> None:
    for name in live.dag.names if live.dag.has_bounds else ():
        _update_feasibility(work, live, name)


def _update_feasibility(work: StepContext, live: LiveWorkflow, name: str) -> None:
    task, vertex = live.tasks[name], live.dag.vertices[name]
    if task.row.state != "open" or not (vertex.spec.max_parallel or live.dag.spec.max_parallel):
        return
    is_infeasible = bool(unschedulable_reason(work.state, live.tenant, vertex.spec))
    if is_infeasible != (vertex.order in live.infeasible):
        work.state.set_infeasible(live, name, is_infeasible=is_infeasible)
