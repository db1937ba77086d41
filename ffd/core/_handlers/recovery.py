"""Start and end recovery holds, with which failed gangs keep their place (see `_scheduler.recovery_holds`)."""

from __future__ import annotations

from typing import Final

from ffd.core import events as ev
from ffd.core._handlers.step_context import StepContext
from ffd.core._queue.groups import NEVER, QueueKey
from ffd.core._quota.admission import permanent_quota_block
from ffd.core._role_request import ask_of
from ffd.core._scheduler.proposal import Proposal
from ffd.core._scheduler.recovery_holds import MAX_BACKOFF_MS, active_holds, deserves_hold
from ffd.core._scheduler.recovery_plan import plan_holds
from ffd.core._state.apply import State
from ffd.core.model import AttemptId, Cause, Item, Recovery

REPLAN_MS: Final = 60_000  # Time alone can change a plan, e.g. when a node's GPU error is no longer recent.


def start_recovery(work: StepContext, attempt_id: AttemptId, item: Item, cause: Cause, delay_ms: int) -> None:
    """Give a hold to a gang that will run again after `delay_ms`, if it deserves one."""
    state, attempt = work.state, work.state.failed_attempts[attempt_id]
    # Any progress of the attempt has already been recorded in the item.
    is_deserved = delay_ms <= MAX_BACKOFF_MS and deserves_hold(state, item, attempt, cause, has_progressed=False)
    if is_deserved and not _obstacle(state, attempt_id):
        nodes = tuple(place.node for place in attempt.places)
        work.emit(ev.RecoveryStarted(attempt_id, Recovery(nodes, attempt.models, state.now_ms)))


def review_recoveries(work: StepContext) -> None:
    """End the holds that have expired or cannot be used, and plan the others again if anything has changed."""
    state, queue = work.state, work.state.ready_queue
    for key in list(state.recovering):
        attempt, recovery = _recovery_of(state, key)
        # The start is in the future if the clock was set back.
        is_expired = abs(state.now_ms - recovery.since_at_ms) >= state.policy.recovery_ms
        if why := "scheduling.recovery_ms has passed" if is_expired else _obstacle(state, attempt):
            work.emit(ev.RecoveryEnded(attempt, why))
    is_due = queue.recovery_check_ms <= state.now_ms
    if is_due or queue.recovery_planned_at != (state.capacity.version, queue.stamp):
        plan_holds(state)
    if is_due:
        queue.is_dirty, queue.recovery_check_ms = True, state.now_ms + REPLAN_MS
    deadlines = [hold.until_at_ms for hold in active_holds(state)]
    queue.recovery_check_ms = min(queue.recovery_check_ms, *deadlines) if deadlines else NEVER


def update_after(work: StepContext, proposal: Proposal) -> None:
    """Update the holds after a proposal was applied, so that the rest of the scheduling cycle sees the right ones."""
    for attempt in proposal.ended_holds:
        work.emit(ev.RecoveryEnded(attempt, "a gang that could have preempted it needs them"))
    plan_holds(work.state)


def _recovery_of(state: State, key: QueueKey) -> tuple[AttemptId, Recovery]:
    live = state.workflows[key[0]]
    name = live.dag.names[key[1]]
    item = live.tasks[name].items[key[2]]
    assert item.recovery is not None
    return AttemptId(key[0], name, key[2], item.number), item.recovery


def _obstacle(state: State, attempt: AttemptId) -> str:
    """Return why a gang could not use its hold even if it had all its nodes, or ""."""
    live, name = state.workflows[attempt.workflow], attempt.task
    if live.row.state != "running" or live.is_aborted(name):
        return "its workflow is not running"
    if not live.tenant.is_open:
        return "its tenant is disabled"
    task = live.spec_of(name, attempt.item)
    if permanent_quota_block(state.tenancy, live.tenant, ask_of(task), task.gang.min_replicas or task.gang.replicas):
        return "it exceeds its tenant's quota"
    if not live.holds_slot(name, attempt.item) and not live.has_free_slot(name):
        return "another item has taken its max_parallel slot"
    return ""
