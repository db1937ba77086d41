"""Record the task wrapper's warning that a restart loses the program's progress (`ffd._runner.progress_watch`).

The warning is one of the attempt's warnings while that runs. If the attempt fails or is preempted, it stays with the
item, so that users still see it after the restart. It is dropped if the attempt succeeds or is cancelled.
"""

from __future__ import annotations

from ffd.core import events as ev
from ffd.core import reports
from ffd.core._handlers.nvlink_warning import nvlink_warning
from ffd.core._handlers.step_context import StepContext
from ffd.core._text import LOST_PROGRESS, NEEDS_ATTENTION
from ffd.core.model import CANCELLATION_CAUSES, Attempt, Item


def progress_unsaved(work: StepContext, report: reports._ProgressUnsaved) -> None:
    """Add the warning to the attempt, unless it is being cancelled or its item has a checkpoint from the SDK."""
    work.answer(None)  # The wrapper waits for this before it exits.
    current = work.state.current(report.attempt)
    if current is None:
        return
    _, _, item, attempt = current
    if attempt.stop_cause is not None and attempt.stop_cause.kind in (*CANCELLATION_CAUSES, "item-cancelled"):
        return
    if item.checkpoint is None and LOST_PROGRESS not in (attempt.warnings or ()):  # The SDK can save progress too.
        work.emit(ev.OutputsSet(report.attempt, {}, {LOST_PROGRESS: f"{LOST_PROGRESS}: {report.text}"}))


def with_lost_progress(warnings: dict[str, str], item: Item, attempt: Attempt, outcome: str) -> dict[str, str] | None:
    """Return all warnings for an ended attempt: the output `warnings`, plus any about NVLink, NaN or lost progress."""
    kept = {name: text for name, text in warnings.items() if name != LOST_PROGRESS}
    kept.update(nvlink_warning(attempt))
    if item.attention and outcome == "succeeded":
        nan = item._attention_of("nan")
        if nan is not None:
            kept[f"{NEEDS_ATTENTION}: nan"] = nan.text  # This copy follows the result into the cache.
    lost = _lost_progress_warning(item, attempt, outcome)
    if lost:
        kept[LOST_PROGRESS] = lost
    return kept or None


def _lost_progress_warning(item: Item, attempt: Attempt, outcome: str) -> str | None:
    """Return the ended attempt's lost-progress warning if it applies, or else that of an earlier attempt, or None."""
    if outcome not in ("succeeded", "cancelled") and item.checkpoint is None and attempt.warnings:
        warning = attempt.warnings.get(LOST_PROGRESS)
        if warning:
            return warning
    if item.warnings:
        return item.warnings.get(LOST_PROGRESS)
    return None
