"""Add and clear the warnings that an item needs its owner's attention (see `_workflow.attention`).

An item has at most one warning of each kind, such as `nan` or `no_progress`. In this module, a *step* is a training
step that the task's program reports.
"""

from __future__ import annotations

from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core import reports
from ffd.core._handlers.recovery import hold_for_restart
from ffd.core._handlers.step_context import StepContext
from ffd.core._text import NOTHING_SAVED_SUFFIX
from ffd.core._workflow.attention import NOTHING_SAVED, STEP_UNKNOWN, failure_warning, no_step_warning, repeat_warning
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import _RESTARTED, REQUEUED_CAUSES, TERMINAL, AttemptId, Cause, Item, _Attention, _FirstStep

PAUSED_BY = "metrics.pause_on_nan"


def _add_warning(work: StepContext, attempt: AttemptId, item: Item, attention: _Attention) -> None:
    """Flag an item as needing attention, unless it already has a warning of this kind."""
    if item._attention_of(attention.kind) is None:
        work.emit(ev.AttentionNeeded(attempt, attention))


def _clear_warning(work: StepContext, attempt: AttemptId, item: Item, kind: str) -> None:
    """Clear the item's warning of this kind, if it has one."""
    if item._attention_of(kind) is not None:
        work.emit(ev.AttentionCleared(attempt, kind))


def attention_checked(work: StepContext, report: reports._AttentionChecked) -> None:
    """Apply the result of a check by the daemon: clear the warning, add it, or pause the item because of a NaN."""
    found = work.state.find(report.attempt)
    if found is None:
        return
    live, _, item = found
    if item.number != report.attempt.attempt or item.state in TERMINAL:
        return
    if report.attention is None:
        _clear_warning(work, report.attempt, item, report.kind)
    elif report.kind == "nan" and pauses_on_nan(live, report.attempt.task, item):
        _pause(work, live, report.attempt, report.attention)
    else:
        _add_warning(work, report.attempt, item, report.attention)


def pauses_on_nan(live: LiveWorkflow, name: str, item: Item) -> bool:
    """Return whether a NaN would pause the item now. A workflow that is ending cannot be suspended."""
    is_ending = bool(live.row.verdict) or live.row.finalizing
    return live.dag.tasks[name].pause_on_nan and item.state == "running" and not is_ending


def _pause(work: StepContext, live: LiveWorkflow, attempt: AttemptId, attention: _Attention) -> None:
    """Stop the attempt and suspend its workflow, as `ffd restart --pause` does.

    Emit the warning even if the item already has it, because the owner must learn of every pause to resume the run.
    """
    task = live.dag.tasks[attempt.task]
    work.emit(ev.AttentionNeeded(attempt, attention, is_paused=True))
    hold_for_restart(work, attempt)
    if live.row.state != "suspended":
        work.emit(ev.WorkflowSuspended(live.row.id, by="", stops_clocks=True))
    work.emit(ev.TaskRestarted(live.row.id, attempt.task, attempt.item, by="", is_paused=True))
    cause = Cause("preempted", f"{_RESTARTED} {PAUSED_BY}")
    work.emit(ev.AttemptStopping(attempt, cause, work._program_grace_ms(task)))


def step_seen(work: StepContext, report: reports._StepSeen) -> None:
    """Record an attempt's first training step, clear its `no_step` warning, and check for repeated steps."""
    current = work.state.current(report.attempt)
    if current is None:
        return
    _, _, item, attempt = current
    number = report.attempt.attempt
    recorded = item.first_step
    if item.state == "stopping" or not is_new_first_step(item, report.step):
        return
    if recorded is not None and recorded.attempt == number:
        first = replace(recorded, step=report.step)
    else:
        after_ms = max(0, work.now_ms - (attempt.running_at_ms or work.now_ms))
        first = _FirstStep(number, report.step, after_ms)
        if recorded is not None:  # Remember only the latest of the earlier attempts.
            first = replace(first, previous=replace(recorded, previous=None))
    work.emit(ev.FirstStepSeen(report.attempt, first))
    _clear_warning(work, report.attempt, item, "no_step")
    _check_repeated_steps(work, report.attempt, item, first)


def _check_repeated_steps(work: StepContext, attempt: AttemptId, item: Item, first: _FirstStep) -> None:
    """Warn if the attempt's first step shows that it repeats steps that the previous attempt saved.

    For example, attempt 1 starts at step 100 and saves a checkpoint. If attempt 2 also starts at step 100, it has not
    resumed from that checkpoint. If it starts at another step, the warning is cleared.
    """
    previous = first.previous
    if first.step == STEP_UNKNOWN:
        return
    if previous is None or previous.step != first.step:
        _clear_warning(work, attempt, item, "repeated_steps")
    elif previous.is_saved and first.step > 0:
        _add_warning(work, attempt, item, repeat_warning(first.step, previous.attempt, attempt.attempt))


def is_new_first_step(item: Item, step: int) -> bool:
    """Return whether `step` should be recorded as the first training step of the item's current attempt.

    The attempt's first report is always recorded. A later one can correct it: `STEP_UNKNOWN` gives way to any other
    value, and a step number gives way to the report that the program does not count from the start of the training.
    """
    recorded = item.first_step
    if recorded is None or recorded.attempt != item.number:
        return True
    if recorded.step == STEP_UNKNOWN:
        return step != STEP_UNKNOWN
    # `STEP_NOT_COMPARABLE`, which is negative, replaces a step number that was recorded earlier.
    return step < 0 < recorded.step


def check_first_step(work: StepContext, attempt: AttemptId, item: Item, step_ms: int) -> None:
    """Warn if the attempt has reported no training step within `step_ms`, the task's `timeout.step`.

    If an earlier attempt reported steps, also allow the time that it took to reach its first step.
    """
    recorded = item.first_step
    allowed_ms = step_ms
    if recorded is not None:
        if recorded.attempt == attempt.attempt:  # This attempt has already reported a step.
            return
        allowed_ms += recorded.after_ms
    # The timer runs on the monotonic clock, so by the wall clock it can fire a moment early.
    if recorded is None or work.now_ms - item.since_at_ms >= allowed_ms:
        _add_warning(work, attempt, item, no_step_warning(step_ms))


def check_ended_attempt(work: StepContext, live: LiveWorkflow, attempt: AttemptId, item: Item, cause: Cause) -> None:
    """Warn if an item that is about to be retried is making no progress.

    The daemon's periodic check can miss a crash loop, because the pauses between its attempts are short.

    A preempted item gets a warning only if the runtime says that it saved no checkpoint, and it has none from the SDK.
    Any other preemption clears that warning.
    """
    if cause.kind not in REQUEUED_CAUSES:
        warning = failure_warning(live.row, item, work.now_ms)
        if warning is not None:
            _add_warning(work, attempt, item, warning)
    elif cause.message.endswith(NOTHING_SAVED_SUFFIX) and item.checkpoint is None:
        _add_warning(work, attempt, item, NOTHING_SAVED)
    elif NOTHING_SAVED in item.attention:
        _clear_warning(work, attempt, item, "no_progress")


def progress_seen(work: StepContext, event: ev.ProgressSeen) -> None:
    """Clear the item's `no_progress` warning, because its attempt has saved a checkpoint."""
    found = work.state.find(event.attempt)
    assert found is not None
    _, _, item = found
    _clear_warning(work, event.attempt, item, "no_progress")
