"""Start and end recovery holds, which keep a failed gang's nodes for its retry (see `_scheduler.recovery_holds`).

A gang's *suspect* is a node that was the first to fail in two attempts, with no progress in between. The gang tries to
replace that node (see `_workflow.avoided_nodes`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ffd.core import events as ev
from ffd.core._cluster.substitute_gpus import MODEL_CAUSES, is_other_model, is_substitute, leaves_model_open
from ffd.core._handlers.step_context import StepContext
from ffd.core._queue.groups import NEVER
from ffd.core._quota.admission import permanent_quota_block
from ffd.core._resources import amounts
from ffd.core._role_request import ask_of
from ffd.core._scheduler.end_times import FOREVER_MS
from ffd.core._scheduler.node_expiry import is_eligible_for_substitutes, node_needs
from ffd.core._scheduler.proposal import Proposal
from ffd.core._scheduler.recovery_holds import (
    MAX_BACKOFF_MS,
    active_holds,
    deserves_hold,
    has_holds_left,
    hold_end_ms,
    is_held_cause,
    may_use_hold,
    period_end_ms,
)
from ffd.core._scheduler.recovery_plan import plan_holds
from ffd.core._scheduler.retry_placement import can_run_without
from ffd.core._state.apply import State
from ffd.core._workflow.avoided_nodes import (
    NONE_AVOIDED,
    SUSPECT_WAIT_MS,
    has_failed_on_suspect,
    with_nodes,
    without_suspicion,
)
from ffd.core._workflow.progress import progress_at_ms
from ffd.core._workflow.retry_rules import window_left_ms
from ffd.core.model import Attempt, AttemptId, Cause, Item, Recovery
from ffd.core.spec import Resources, Task

REPLAN_MS: Final = 60_000  # Time alone can change a plan, e.g. when a node's GPU error is no longer recent.
OUTAGE_MS: Final = 3_600_000


def start_recovery(work: StepContext, attempt_id: AttemptId, item: Item, cause: Cause, delay_ms: int) -> None:
    """Reserve the nodes of an interrupted gang for its retry in `delay_ms`, if it qualifies for a recovery hold.

    A gang qualifies if a user restarted it, or if it spans several nodes and may keep them after this `cause`. Its
    backoff must be short, and it must not have used up its holds.
    """
    state = work.state
    attempt = state.failed_attempts[attempt_id]
    # Any progress of the attempt has already been recorded in the item.
    may_hold_again = has_holds_left(state, item.last_progress, item.recoveries_count, state.now_ms + delay_ms)
    is_deserved = may_hold_again and delay_ms <= MAX_BACKOFF_MS and deserves_hold(item, attempt, cause)
    if is_deserved and not _unusable_reason(state, attempt_id):
        nodes = tuple(place.node for place in attempt.places)
        task = state.workflows[attempt_id.workflow].dag.tasks[attempt_id.task]
        until_ms = _suspect_until_ms(state, task, item, delay_ms)
        work.emit(ev.RecoveryStarted(attempt_id, Recovery(nodes, attempt.models, state.now_ms, until_ms)))


def is_free_retry(state: State, task: Task, item: Item, attempt: Attempt, cause: Cause) -> bool:
    """Return whether a failure is exempt from the retry limit, because the gang had to reuse its suspect node.

    The attempt must have made no progress, and the cluster must be able to run the gang without that node.
    """
    if item.avoided is None or not has_failed_on_suspect(task, item, attempt, cause, state.now_ms):
        return False
    if progress_at_ms(item, attempt, state.policy, state.now_ms):
        return False
    return can_run_without(state, task, (item.avoided.suspect,))


def has_failed_on_other_model(state: State, attempt_id: AttemptId, attempt: Attempt, cause: Cause) -> bool:
    """Return whether an attempt may have failed because ffd chose another GPU model than the task's usual one.

    On a batch system such as Slurm, a task that names no GPU model can get a *substitute* for the model that it usually
    gets. Check the labels of the attempt's nodes first, and then the models that the attempt used.
    """
    if not state.capacity.batch_pools or cause.kind not in MODEL_CAUSES:
        return False
    live = state.workflows[attempt_id.workflow]
    task = live.spec_of(attempt_id.task, attempt_id.item)
    fit = node_needs(state, live, task).fit
    if fit is None or not leaves_model_open(task):
        return False
    for place in attempt.places:
        known = state.capacity.nodes.get(place.node)  # The allocation may have ended while no daemon was running.
        if known is not None and is_substitute(known.node):
            return True
    if not is_eligible_for_substitutes(live, task, fit):
        return False
    return any(is_other_model(model, fit) for model in attempt.models)


def _suspect_until_ms(state: State, task: Task, item: Item, delay_ms: int) -> int:
    """Return the time at which a gang stops waiting for a replacement and tries its suspect node again.

    During an outage, the same rank often fails first each time, and a busy cluster may have no free node for hours.
    The gang therefore waits only briefly. A gang that has never made progress does not leave its other nodes idle.

    A replacement from a batch system is queued only while the gang waits. There, the gang waits up to `BATCH_WAIT_MS`
    if the stall has lasted for an hour or this is its last retry.
    """
    progress = item.last_progress
    now_ms = state.now_ms
    if item.avoided is None or not item.avoided.suspect:
        return FOREVER_MS
    if progress is None:
        return 0  # Do not wait at all.
    needs_replacement = now_ms - progress.failed_at_ms >= OUTAGE_MS or item.user_failures + 1 == task.retry.max_count
    if needs_replacement and not can_run_without(state, task, (item.avoided.suspect,)):
        return FOREVER_MS  # `retry_placement` applies `BATCH_WAIT_MS`.
    # Wait for at most a quarter of the time that is left for recovery, so that most of it remains for retries.
    left_ms = min(period_end_ms(state, progress) - now_ms, window_left_ms(task, progress, now_ms) or FOREVER_MS)
    wait_ms = min(SUSPECT_WAIT_MS, left_ms // 4)
    # Outlast the retry's backoff (`delay_ms`) by a second, so that the retry looks for another node first.
    return now_ms + max(wait_ms, delay_ms + 1_000)


def hold_for_restart(work: StepContext, attempt_id: AttemptId, without: Sequence[str] = ()) -> None:
    """Prepare an unfinished item for `ffd restart`, so that it can keep its nodes.

    Record its current resource request, which later shows whether the nodes still suit the updated task. Also clear its
    suspect node, and make it avoid the nodes in `without`.

    Call this before stopping the item, suspending its workflow or changing its definition.
    """
    state = work.state
    live = state.workflows[attempt_id.workflow]
    item = live.tasks[attempt_id.task].items[attempt_id.item]
    request = item.restarted_from
    avoided = item.avoided
    stop = item.live.stop_cause if item.live else None
    has_nodes = bool(item.live or item.recovery)
    may_keep_nodes = stop is None or is_held_cause(stop)
    if request is None and has_nodes and may_keep_nodes:
        request = live.spec_of(attempt_id.task, attempt_id.item).resources
    if avoided is not None:
        avoided = without_suspicion(avoided)
    if without:
        avoided = with_nodes(avoided or NONE_AVOIDED, without, state.now_ms)
    if request != item.restarted_from or avoided != item.avoided:
        work.emit(ev.RestartPrepared(attempt_id, request, avoided))


def review_recoveries(work: StepContext) -> None:
    """End the holds that have expired or cannot be used, and set the time of the next review.

    Choose the nodes of the remaining holds again if a review is due, or if the capacity or the queue has changed.
    """
    state = work.state
    queue = state.ready_queue
    if state.recovering:
        _end_unusable_holds(work)
    is_due = queue.recovery_check_ms <= state.now_ms
    change_counters = (state.capacity.version, queue.stamp)
    if is_due or queue.recovery_planned_at != change_counters:
        plan_holds(state)
    if is_due:
        queue.is_dirty = True
        queue.recovery_check_ms = state.now_ms + REPLAN_MS
    deadlines = [hold.until_at_ms for hold in active_holds(state)]
    deadlines += [hold.suspect_until_at_ms for hold in active_holds(state) if hold.suspect_until_at_ms > state.now_ms]
    if deadlines:
        queue.recovery_check_ms = min(queue.recovery_check_ms, *deadlines)
    else:
        queue.recovery_check_ms = NEVER


def _end_unusable_holds(work: StepContext) -> None:
    """End each recovery hold that has expired or that its gang cannot use."""
    state = work.state
    for workflow, order, number in list(state.recovering):
        live = state.workflows[workflow]
        name = live.dag.names[order]
        attempt = AttemptId(workflow, name, number, live.tasks[name].items[number].number)
        if why := _unusable_reason(state, attempt) or _expiry_reason(state, attempt):
            work.emit(ev.RecoveryEnded(attempt, why))


def update_after(work: StepContext, proposal: Proposal) -> None:
    """End the holds that a scheduler decision (`proposal`) has overridden, and plan the remaining holds again.

    Call this right after applying the proposal, so that the rest of the scheduling cycle sees the current holds.
    """
    for attempt in proposal.ended_holds:
        work.emit(ev.RecoveryEnded(attempt, "a gang that could have preempted it needs them"))
    plan_holds(work.state)


def _expiry_reason(state: State, attempt: AttemptId) -> str:
    """Return why a hold has expired, or ""."""
    live = state.workflows[attempt.workflow]
    item = live.tasks[attempt.task].items[attempt.item]
    assert item.recovery is not None
    # The start is in the future if the clock was set back.
    if abs(state.now_ms - item.recovery.since_at_ms) >= state.policy.recovery_ms:
        return "scheduling.recovery_ms has passed"
    is_over = hold_end_ms(state, live, live.spec_of(attempt.task, attempt.item), item) <= state.now_ms
    return "it has gone too long without progress" if is_over else ""


def _unusable_reason(state: State, attempt: AttemptId) -> str:
    """Return why a gang could not use its hold even if it had all its nodes, or ""."""
    live = state.workflows[attempt.workflow]
    name = attempt.task
    item = live.tasks[name].items[attempt.item]
    if not may_use_hold(live, name, item):
        return "its workflow is not running"
    if not live.tenant.is_open:
        return "its tenant is disabled"
    task = live.spec_of(name, attempt.item)
    if item.restarted_from is not None and needs_other_gpus(item.restarted_from, task.resources):
        return "its replicas now need more or other GPUs"
    if permanent_quota_block(state.tenancy, live.tenant, ask_of(task), task.gang.min_replicas or task.gang.replicas):
        return "it exceeds its tenant's quota"
    if not live.holds_slot(name, attempt.item) and not live.has_free_slot(name):
        return "another item has taken its max_parallel slot"
    return ""


def needs_other_gpus(old: Resources, new: Resources) -> bool:
    """Return whether `new` requests more GPUs than `old`, or excludes a GPU model that `old` allowed."""
    if new.gpu_types:
        allows_old_models = bool(old.gpu_types) and set(old.gpu_types) <= set(new.gpu_types)
        if not allows_old_models:
            return True
    return amounts(new, 1).get("gpus", 0) > amounts(old, 1).get("gpus", 0)
