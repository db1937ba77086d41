"""Waiting for room: the clocks that count it (`timeout.queue`, `gang.wait`), and whose turn under `max_parallel` it is.

    ready ──► its turn under max_parallel ──► waits for room ──► admitted
              |  does not count             |  counts, but not while the workflow is suspended

What can never run here, as the cluster and its quotas are, takes nobody's turn. When that changes it waits for its own.
Called by `core.step`, `launch` and `observe`. Never here: who is admitted (schedule), or what follows when a clock ran
out (observe).
"""

from __future__ import annotations

from collections.abc import Iterable

from ffd.core import effects
from ffd.core import events as ev
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import AttemptId, Timer
from ffd.core.scheduler.feasibility import unschedulable_reason
from ffd.core.workflow.dag import has_queue_clock
from ffd.core.workflow.live import LiveWorkflow


def watch_opened(work: StepContext, event: ev.TaskOpened) -> None:
    live = work.state.workflows[event.workflow]
    task = live.tasks[event.task]
    if task.vertex.is_timed and not task.row.again_round:  # else those that run again are ready in a moment
        watch(work, live, event.task, range(event.item_count))


def watch_ready(work: StepContext, event: ev.ItemReady | ev.ItemQueued) -> None:
    attempt = event.attempt
    watch(work, work.state.workflows[attempt.workflow], attempt.task, (attempt.item,))


def watch_again(work: StepContext, event: ev.WorkflowResumed | ev.WorkflowDoomed) -> None:
    """What stood still while it was suspended goes on."""
    watch_all(work, work.state.workflows[event.workflow])


def watch_all(work: StepContext, live: LiveWorkflow) -> None:
    """All that is ready in this workflow, and may still start."""
    for name, task in live.tasks.items():
        if task.vertex.is_timed and task.row.state == "open" and not live.is_doomed(name):
            watch(work, live, name, (number for number, item in enumerate(task.items) if item.state == "ready"))


def watch(work: StepContext, live: LiveWorkflow, name: str, numbers: Iterable[int]) -> None:
    """Timers of these ready items, but of those that their user holds back: they get theirs when that is over. A start
    that lies ahead of now was stored under a clock that has been set back since: count from now then."""
    task, items = live.dag.tasks[name], live.tasks[name].items
    if not has_queue_clock(task):
        return
    for number in numbers:
        since_ms = live.waits_since_ms(name, number)
        if since_ms is None:
            continue
        since_ms = min(since_ms, work.now_ms)
        attempt = AttemptId(live.row.id, name, number, items[number].number)  # the last one: what it is known by
        if task.timeouts.queue_ms:
            work.effect(effects.SetTimer(Timer("queue", attempt), since_ms + task.timeouts.queue_ms))
        if task.gang.min_replicas:
            work.effect(effects.SetTimer(Timer("wait", attempt), since_ms + task.gang.wait_ms))


def begin_turns(work: StepContext) -> None:
    """At the end of a step: whose turn came in it, and who was not admitted at once, waits for room from now on."""
    state = work.state
    turns, state.turns = state.turns, []
    for workflow, name, numbers in turns:
        live = state.workflows.get(workflow)
        items = live.tasks[name].items if live is not None else ()
        for number in numbers:
            item = items[number] if number < len(items) else None
            if live is None or item is None or item.state != "ready" or not live.holds_place(name, number):
                continue
            if item.queued_at_ms != work.now_ms:  # else it is there twice
                work.emit(ev.ItemQueued(AttemptId(workflow, name, number, item.number)))


# ----------------------------------------------------------------------------------------- what can never run here


def judge_opened(work: StepContext, event: ev.TaskOpened) -> None:
    live = work.state.workflows[event.workflow]
    if live.dag.has_bounds:
        _judge(work, live, event.task)


def recheck_feasibility(work: StepContext, cause: object) -> None:
    """The cluster, quotas or tenants are others: what could never run may be able to now, or the other way round."""
    for live in work.state.workflows.values():
        judge_workflow(work, live)


def judge_workflow(work: StepContext, live: LiveWorkflow) -> None:
    for name in live.dag.names if live.dag.has_bounds else ():
        _judge(work, live, name)


def _judge(work: StepContext, live: LiveWorkflow, name: str) -> None:
    task, vertex = live.tasks[name], live.dag.vertices[name]
    if task.row.state != "open" or not (vertex.spec.max_parallel or live.dag.spec.max_parallel):
        return
    is_hopeless = bool(unschedulable_reason(work.state, live.tenant, vertex.spec))
    if is_hopeless != (vertex.order in live.hopeless):
        work.state.set_hopeless(live, name, is_hopeless=is_hopeless)
