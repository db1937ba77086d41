"""Apply the events about an item's progress and its recovery hold. `state.apply` dispatches to these functions."""

from __future__ import annotations

from ffd.core import events as ev
from ffd.core.model import AttemptId, Item, Recovery
from ffd.core.state.persistence import PersistentState


def progress_made(state: PersistentState, e: ev.ProgressMade, at_ms: int) -> None:
    item = _changed_item(state, e.attempt)
    item.user_failures_at_progress, item.infra_failures_at_progress = item.user_failures, item.infra_failures
    item.recoveries_count = 0


def recovery_started(state: PersistentState, e: ev.RecoveryStarted, at_ms: int) -> None:
    set_recovery(state, e.attempt, e.recovery).recoveries_count += 1


def recovery_ended(state: PersistentState, e: ev.RecoveryEnded, at_ms: int) -> None:
    if set_recovery(state, e.attempt, None).state == "ready":
        state._change_lane(state.workflows[e.attempt.workflow], e.attempt.task, e.attempt.item)


def set_recovery(state: PersistentState, attempt: AttemptId, recovery: Recovery | None) -> Item:
    """Give an item a recovery hold, or end its hold if `recovery` is None. Return the item."""
    item = _changed_item(state, attempt)
    key = attempt.workflow, state.workflows[attempt.workflow].dag.vertices[attempt.task].order, attempt.item
    item.recovery = recovery
    if recovery is None:
        del state.recovering[key]
    else:
        state.recovering[key] = None
    state.ready_queue.mark_dirty()
    return item


def _changed_item(state: PersistentState, attempt: AttemptId) -> Item:
    item = state.workflows[attempt.workflow].tasks[attempt.task].items[attempt.item]
    state._dirty_items[(attempt.workflow, attempt.task, attempt.item)] = item
    return item
