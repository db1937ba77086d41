"""Finish: what follows from what happened. Retry or settle an item; settle its task; open, skip or fail its children;
end the workflow. Reactions only: called by `core.step` for events, never for inputs.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.expr import ExprError, Meter
from ffd.core.handlers.cache_lookup import keep, look_up
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import (
    DOOMED_CAUSES,
    INFRASTRUCTURE_CAUSES,
    REQUEUED_CAUSES,
    TERMINAL,
    AttemptId,
    Cause,
    CauseKind,
    Item,
    Outcome,
    Workflow,
)
from ffd.core.spec import Need, Retry
from ffd.core.workflow.dag import is_met
from ffd.core.workflow.expr_context import fan_out, is_true
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.core.workflow.outcomes import BLOCKS

LOOSE = frozenset({"ready", "backoff", "launching", "running"})  # states of items that are to be settled or stopped
REGISTRY_PAUSE_MS = 60_000  # before an image is pulled again, unless `max_backoff` is less
ITEMS_OF_A_UNIT = (
    20  # of `StepContext.room`: so many untouched items open, or enter the queue, as quickly as one task does
)


def start_workflow(work: StepContext, event: ev.WorkflowStarted) -> None:
    """Open what needs nothing."""
    live = work.state.workflows[event.workflow]
    _judge_all(work, live, live.dag.roots(live.dag.main_names))


def reopen_workflow(work: StepContext, event: ev.WorkflowReopened) -> None:
    """A new round: open what needs nothing that is still to come."""
    live = work.state.workflows[event.workflow]
    for name in event.asks:
        work.emit(ev.ApprovalAsked(event.workflow, name, live.dag.tasks[name].approve))
    _judge_all(work, live, live.dag.main_names)
    _end_if_settled(work, live)


def resume_deferred_work(work: StepContext) -> None:
    """What earlier steps had no room for, as far as there is room now. Large workflows take turns."""
    state = work.state
    for workflow in tuple(state.unfinished):
        if work.room <= 0:
            break
        live, left = state.workflows[workflow], state.unfinished[workflow]
        work.meter = Meter()
        while left.again and work.room > 0:
            _make_ready(work, live, *left.again.popleft())
        if left.settle is not None:
            place, left.settle = left.settle, None
            _settle_doomed(work, live, *place)
        while left.judge and work.room > 0:
            name = left.judge.popleft()
            _judge(work, live, name, live.dag.tasks[name].needs)
        while left.recall and work.room > 0:
            look_up(work, live, left)
        while left.queue and work.room > 0:
            work.room -= 1 + state.queue_more(live) // ITEMS_OF_A_UNIT
        state.end_turn(workflow)


def _make_ready(work: StepContext, live: LiveWorkflow, name: str, first: int) -> None:
    """A retry comes to items of this task, from this one on."""
    task = live.tasks[name]
    for number in range(first, len(task.items)):
        item = task.items[number]
        if task.is_due(item):
            if work.room <= 0:
                work.state.put_off(live).again.appendleft((name, number))
                return
            work.room -= 1
            work.emit(ev.ItemReady(AttemptId(live.row.id, name, number, item.number)))


def open_task(work: StepContext, live: LiveWorkflow, name: str) -> None:
    """Its needs are settled as asked: evaluate `when` and the fan-out, once; the results are in the events. One that a
    person must approve waits for that, unless there is nothing to run."""
    workflow, spec = live.row.id, live.dag.tasks[name]
    is_approved = live.tasks[name].row.approval is not None
    try:
        if spec.when and not is_approved and not is_true(live, spec, work.meter):
            cause = Cause("expression", f"when is false: {spec.when}")
            work.emit(ev.TaskEnded(workflow, name, "skipped", cause, _is_blocked(live, name)))
            return
        foreach, item_count = None, 1
        if spec.is_fanout:
            foreach, item_count = fan_out(live, spec, _room_for_items(work), work.meter)
    except ExprError as error:
        work.emit(ev.TaskEnded(workflow, name, "failed", Cause("expression", str(error))))
        return
    if spec.approve and item_count and not is_approved:
        work.emit(ev.ApprovalAsked(workflow, name, spec.approve))
        return
    work.room -= item_count // ITEMS_OF_A_UNIT
    work.emit(ev.TaskOpened(workflow, name, item_count, foreach))
    if item_count == 0:
        work.emit(ev.TaskEnded(workflow, name, "succeeded", None))


def task_approved(work: StepContext, event: ev.TaskApproved) -> None:
    """It opens. A retried one that keeps what succeeded of it has its items already."""
    live = work.state.workflows[event.workflow]
    items = live.tasks[event.task].items
    if items:
        work.emit(ev.TaskOpened(event.workflow, event.task, len(items), None))
    else:
        open_task(work, live, event.task)


def _room_for_items(work: StepContext) -> dict[str, int]:
    """How many items one more task may have, by the name of the limit."""
    state, limits = work.state, work.state.limits
    return {
        "fanout_items_count": limits.fanout_items_count,
        "live_tasks_count": limits.live_tasks_count - state.item_count + 1,  # it counts as one already
    }


# ---------------------------------------------------------------------------------------------------- items


def attempt_ended(work: StepContext, event: ev.AttemptEnded) -> None:
    """Nothing of the attempt lives any more: its item succeeds, fails, is cancelled, or will be retried."""
    attempt, cause = event.attempt, event.cause
    if event.outcome != "failed" or cause is None:
        work.emit(ev.ItemEnded(attempt, event.outcome, cause))
        return
    found = work.state.find(attempt)
    assert found is not None
    live, _, item = found
    spec = live.dag.tasks[attempt.task]
    if live.is_doomed(attempt.task):
        work.emit(ev.ItemEnded(attempt, *_doomed_end(live.row, cause)))
    elif cause.kind in REQUEUED_CAUSES:
        work.emit(ev.ItemReady(attempt))
    elif _will_retry(spec.retry, item, cause, work.state.limits.infrastructure_retries_count):
        infra = cause.kind in INFRASTRUCTURE_CAUSES
        failures = (item.infra_failures if infra else item.user_failures) + 1
        delay_ms = 0 if cause.kind == "preempted" else backoff_ms(_pace(spec.retry, cause), failures, attempt)
        work.emit(ev.ItemBackedOff(attempt, work.now_ms + delay_ms, infra))
    else:
        work.emit(ev.ItemEnded(attempt, "failed", cause))


def _doomed_end(row: Workflow, cause: Cause) -> tuple[Outcome, Cause]:
    """What was only to be moved (preempted) when its workflow was doomed did not fail."""
    if cause.kind in REQUEUED_CAUSES and row.cause is not None:
        return "cancelled", _doom_cause(row.cause)
    return "failed", cause


def _will_retry(retry: Retry, item: Item, cause: Cause, infra_bound: int) -> bool:
    """Infrastructure failures have a budget of their own; both kinds respect the declared causes. What the scheduler
    took from an attempt it gives back: a preempted one is always tried again."""
    if cause.kind == "preempted":
        return True
    if cause.kind == "input" or cause.kind == "expression":
        return False  # the same expression over the same stored values fails again
    code = 128 + cause.signal if cause.signal else cause.exit_code
    named = cause.kind in retry.causes or str(code) in retry.causes
    if retry.causes and not named:
        return False
    if cause.kind in INFRASTRUCTURE_CAUSES:
        return item.infra_failures < infra_bound
    return item.user_failures < retry.max_count


def _pace(retry: Retry, cause: Cause) -> Retry:
    """A registry that does not answer seldom does a second later, and each try holds its GPUs for minutes."""
    if cause.kind != "image-pull":
        return retry
    return replace(retry, backoff_ms=max(retry.backoff_ms, REGISTRY_PAUSE_MS))


def backoff_ms(retry: Retry, failures: int, attempt: AttemptId) -> int:
    """Exponential backoff with jitter. The jitter is a hash of the attempt's name: spread like chance, yet the same in
    every replay."""
    delay = float(retry.backoff_ms)
    for _ in range(failures - 1):  # bounded by DocumentLimits.retries_count; a power could overflow
        delay = min(delay * retry.factor, retry.max_backoff_ms)
    delay = min(delay, retry.max_backoff_ms)
    digest = hashlib.blake2b(attempt.label().encode(), digest_size=4).digest()
    chance = int.from_bytes(digest, "big") / 0xFFFFFFFF  # 0..1
    return max(0, round(delay * (1 + retry.jitter * (2 * chance - 1))))


def item_ended(work: StepContext, event: ev.ItemEnded) -> None:
    """Fail fast on the first failure that counts; settle the task with its last item."""
    attempt = event.attempt
    live = work.state.workflows[attempt.workflow]
    task = live.tasks[attempt.task]
    if event.state == "failed" and not live.is_finally(attempt.task):
        _fail_fast(work, live, attempt.task)
    elif task.vertex.spec.cache is not None and event.state == "succeeded" and event.result is None:
        keep(work, live, task, attempt)
    if task.left == 0 and task.row.state == "open":
        work.emit(ev.TaskEnded(attempt.workflow, attempt.task, *_task_result(task)))


def _task_result(task: LiveTask) -> tuple[Outcome, Cause | None]:
    """A task whose items are settled: failed by the first that failed, else cancelled, else succeeded."""
    if task.failed:
        return "failed", task.row.cause
    if task.cancelled:
        return "cancelled", next(item.cause for item in task.items if item.state == "cancelled")
    return "succeeded", None


def _fail_fast(work: StepContext, live: LiveWorkflow, task: str) -> None:
    """The first failure that is not excused settles what the workflow ends as, if there is anything left to stop."""
    cause = live.tasks[task].row.cause
    if cause is None or live.row.verdict or not live.main_left:
        return
    if live.dag.spec.fail_fast and not live.dag.is_excused(task):
        work.emit(ev.WorkflowDoomed(live.row.id, "failed", False, replace(cause, task=task), ""))


# ------------------------------------------------------------------------------------------ tasks and workflows


def task_ended(work: StepContext, event: ev.TaskEnded) -> None:
    """Open or skip the children; end the workflow with its last task."""
    live = work.state.workflows[event.workflow]
    if event.state == "failed" and not live.is_finally(event.task):
        _fail_fast(work, live, event.task)
    ended, end = event.task, live.tasks[event.task].end
    for child, ends in live.tasks[ended].vertex.children:
        task = live.tasks[child]
        if task.vertex.hears_all:
            if not task.unheard:
                _judge(work, live, child, task.vertex.spec.needs)
        elif end not in ends:
            _judge(work, live, child, [need for need in task.vertex.spec.needs if need.task == ended])
        elif not task.unmet:  # else it waits for others
            _judge(work, live, child, ())
    _end_if_settled(work, live)


def _judge_all(work: StepContext, live: LiveWorkflow, names: Sequence[str]) -> None:
    """Each by itself, in order; as many as there is room for."""
    for position, name in enumerate(names):
        if work.room <= 0:
            work.state.put_off(live).judge.extend(names[position:])
            return
        _judge(work, live, name, live.dag.tasks[name].needs)


def _judge(work: StepContext, live: LiveWorkflow, name: str, needs: Sequence[Need]) -> None:
    """A waiting task: open it when every need is met, skip it when one can no longer be (semantics rule 1). Only
    `needs` are looked at for the latter: those that may have been settled since it was judged last. Without room in
    this step it is judged in a later one."""
    task = live.tasks[name]
    if task.row.state != "waiting" or live.is_doomed(name):
        return
    if live.is_finally(name) and not live.row.finalizing:
        return
    if task.vertex.hears_all and task.unheard:
        return
    if work.room <= 0:
        work.state.put_off(live).judge.append(name)
        return
    work.room -= 1
    for need in needs:
        parent = live.tasks[need.task]
        if parent.row.state in TERMINAL and not is_met(need, parent.end):
            how = "skipped after a failure" if parent.end == "blocked" else parent.row.state
            cause = Cause("need", f"{need.task} {how}, {need.outcome} was needed", task=need.task)
            work.emit(ev.TaskEnded(live.row.id, name, "skipped", cause, _is_blocked(live, name)))
            return
    if task.unmet == 0:
        open_task(work, live, name)


def _is_blocked(live: LiveWorkflow, name: str) -> bool:
    """Is there a failure behind the skip of this task, however far back? Only found out where somebody asks."""
    vertex = live.tasks[name].vertex
    return vertex.hears_all and any(live.tasks[need.task].end in BLOCKS for need in vertex.spec.needs)


def abort_workflow(work: StepContext, event: ev.WorkflowDoomed) -> None:
    """Nothing of the main DAG starts any more, and what runs is stopped; with `skip_finally` finally tasks likewise.
    Of a large workflow, too, what runs is stopped first."""
    live = work.state.workflows[event.workflow]
    _settle_doomed(work, live, 0, 0)
    if event.workflow in work.state.unfinished:
        cause = _doom_cause(event.cause)
        held = [one for _, one, holder in work.state.holders.of(live.tenant.path) if holder is live]
        for attempt in held[: work.state.limits.portion_count]:  # the others are not far from the beginning
            if live.is_doomed(attempt.task):
                _stop_item(work, attempt, live.tasks[attempt.task].items[attempt.item], cause)
    _end_if_settled(work, live)


def _settle_doomed(work: StepContext, live: LiveWorkflow, first: int, first_item: int) -> None:
    """Settle or stop what is left of a doomed workflow, from this item of this task on, as far as there is room."""
    row, names, left = live.row, live.dag.names, work.state.unfinished.get(live.row.id)
    if left is not None and left.again:  # a retry first comes to all that it was to run again
        left.settle = first, first_item
        return
    assert row.cause is not None, row.handle
    cause = _doom_cause(row.cause)
    for order in range(first, len(names)):
        name, task = names[order], live.tasks[names[order]]
        if task.row.state in TERMINAL or not live.is_doomed(name):
            continue
        number = 0
        for number in range(first_item if order == first else 0, len(task.items)):
            item = task.items[number]
            if item.state in LOOSE:
                if work.room <= 0:
                    break
                work.room -= 1
                _stop_item(work, AttemptId(row.id, name, number, item.number), item, cause)
        if work.room <= 0:
            work.state.put_off(live).settle = (order, number)
            return
        if task.row.state in ("waiting", "unapproved"):
            work.room -= 1
            work.emit(ev.TaskEnded(row.id, name, "cancelled", cause))


def _doom_cause(cause: Cause) -> Cause:
    """Why one item of a doomed workflow is stopped."""
    kind: CauseKind = cause.kind if cause.kind in DOOMED_CAUSES else "fail-fast"
    first = f"{cause.task} failed: " if cause.task else ""
    return Cause(kind, first + cause.message, task=cause.task)


def _stop_item(work: StepContext, attempt: AttemptId, item: Item, cause: Cause) -> None:
    if item.state in ("ready", "backoff"):
        work.emit(ev.ItemEnded(attempt, "cancelled", cause))
    elif item.state in ("launching", "running"):
        task = work.state.workflows[attempt.workflow].dag.tasks[attempt.task]
        work.emit(ev.AttemptStopping(attempt, cause, work.stop_grace_ms(task)))


def _end_if_settled(work: StepContext, live: LiveWorkflow) -> None:
    row = live.row
    if live.main_left or row.state in TERMINAL:
        return
    state, cause = _result(row)
    if live.dag.finally_names and not row.finalizing:
        work.emit(ev.WorkflowFinalizing(row.id, state, cause))
    elif live.finally_left == 0:
        work.emit(ev.WorkflowEnded(row.id, state, cause))


def forget(work: StepContext, event: ev.WorkflowEnded) -> None:
    """It leaves memory only now: events before this one in the queue still speak of it."""
    work.emit(ev.WorkflowForgotten(event.workflow))


def finalize(work: StepContext, event: ev.WorkflowFinalizing) -> None:
    """The main DAG is settled: the finally tasks may open; without any, the workflow ends."""
    live = work.state.workflows[event.workflow]
    _judge_all(work, live, live.dag.finally_names)
    _end_if_settled(work, live)


def _result(row: Workflow) -> tuple[Outcome, Cause | None]:
    """Semantics rule 2: the verdict; else failed if any failure was not excused; else succeeded."""
    if row.verdict:
        return row.verdict, row.cause
    return ("failed", row.cause) if row.cause else ("succeeded", None)
