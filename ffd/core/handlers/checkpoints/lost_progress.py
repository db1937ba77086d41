"""Record the task wrapper's warning that a restart loses the program's progress (`ffd.runner.progress_watch`).

The warning is one of the attempt's warnings while that runs. If the attempt fails or is preempted, it stays with the
item, so that users still see it after the restart. It is dropped if the attempt succeeds or is cancelled.

`progress_unsaved` handles the wrapper's report. When an attempt ends, `report_handlers` calls `with_lost_progress` for
all warnings that its item keeps, and `lost_by_preemption_ms` for the work that a preemption has wasted.
"""

from ffd.core import events as ev
from ffd.core import reports
from ffd.core.handlers.faults.driver_problems import driver_warning
from ffd.core.handlers.faults.service_failures import restart_warnings
from ffd.core.handlers.nvlink_warning import nvlink_warning
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import CANCELLATION_CAUSES, Attempt, Cause, Item
from ffd.core.quota.accounting import is_unconfirmed, lost_since_ms, unconfirmed_since_ms
from ffd.core.spec import Task
from ffd.core.text import LOST_DIRECTORY, LOST_PROGRESS, NEEDS_ATTENTION


def progress_unsaved(context: StepContext, report: reports.ProgressUnsaved) -> None:
    """Warn, once per attempt, that restarting the program would lose its progress.

    No warning is needed if the attempt is being cancelled. Nor is it if an SDK checkpoint or a durable work queue keeps
    the progress, unless the checkpoint directory is lost, because those usually refer to its files.
    """
    context.answer(None)  # The wrapper waits for this before it exits.
    current = context.state.current(report.attempt)
    if current is None:
        return
    _, _, item, attempt = current
    if attempt.stop_cause is not None and attempt.stop_cause.kind in (*CANCELLATION_CAUSES, "item-cancelled"):
        return
    is_kept_by_daemon = item.checkpoint is not None or (item.worker is not None and item.worker.is_durable)
    if is_kept_by_daemon and not report.is_directory_lost:
        return

    key = LOST_DIRECTORY if report.is_directory_lost else LOST_PROGRESS
    if key not in (attempt.warnings or ()):
        warnings = {key: f"{LOST_PROGRESS}: {report.text}"}
        context.emit(ev.OutputsSet(report.attempt, outputs={}, warnings=warnings))


def with_lost_progress(warnings: dict[str, str], item: Item, attempt: Attempt, outcome: str) -> dict[str, str] | None:
    """Return the warnings, by name, that an item keeps after its attempt ends with `outcome`, or None if it has none.

    These are the given `warnings` about outputs, plus any about NVLink, the driver, restarted services, NaN values
    or lost progress.
    """
    # Leave out the lost-progress warning for now, because it may no longer apply.
    all_warnings = {name: text for name, text in warnings.items() if name not in (LOST_PROGRESS, LOST_DIRECTORY)}
    all_warnings.update(nvlink_warning(attempt))
    all_warnings.update(driver_warning(attempt))
    if attempt.service_restarts or item.warnings:
        all_warnings.update(restart_warnings(item, attempt, outcome))

    if item.attention and outcome == "succeeded":
        # Turn an alert about NaN values into a warning, so that it is cached together with the doubtful result.
        nan_alert = item.attention_of("nan")
        if nan_alert is not None:
            all_warnings[f"{NEEDS_ATTENTION}: nan"] = nan_alert.text

    lost_progress = _lost_progress_warning(item, attempt, outcome)
    if lost_progress:
        all_warnings[LOST_PROGRESS] = lost_progress
    return all_warnings or None


def lost_by_preemption_ms(task: Task, item: Item, attempt: Attempt, cause: Cause | None, ended_at_ms: int) -> int:
    """Return how long a preempted attempt had worked since its last known checkpoint. Others get 0.

    The grace period does not count. Unlike the goodput, this does not assume that the program saved when it was asked
    to stop, because many programs save only at intervals.
    """
    if cause is None or cause.kind != "preempted":
        return 0
    stopped_at_ms = min(item.since_at_ms, ended_at_ms) if attempt.stop_cause else ended_at_ms
    since_ms = lost_since_ms(task, attempt, stopped_at_ms, ended_at_ms)
    if is_unconfirmed(task, attempt):
        since_ms = unconfirmed_since_ms(attempt, since_ms)
    return max(0, stopped_at_ms - since_ms)


def _lost_progress_warning(item: Item, attempt: Attempt, outcome: str) -> str | None:
    """Return the lost-progress warning that the item keeps after `attempt` has ended with `outcome`, or None.

    Use the attempt's own warning if it failed or was preempted, unless a later SDK checkpoint has cancelled it.
    Otherwise, keep the warning of an earlier attempt.
    """
    was_interrupted = outcome not in ("succeeded", "cancelled")
    has_sdk_checkpoint = item.checkpoint is not None
    if was_interrupted and attempt.warnings:
        if LOST_DIRECTORY in attempt.warnings:
            return attempt.warnings[LOST_DIRECTORY]
        if LOST_PROGRESS in attempt.warnings and not has_sdk_checkpoint:
            return attempt.warnings[LOST_PROGRESS]
    if item.warnings:
        return item.warnings.get(LOST_PROGRESS)
    return None
