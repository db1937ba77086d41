"""Quarantine the nodes and GPUs that cause failures, and return GPUs to service afterwards.

`_cluster.failure_history` says which failures count and which hardware they point to. `_cluster.node_health` has the
states and durations of a quarantine.

Hardware in quarantine (the state `closed`) gets no new work. Afterwards, it is on *probation*: one success clears it,
and one failure quarantines it again. A node's *mark* is its health record, and `mark.gpus` has an entry
for each GPU that is in quarantine or on probation. An empty tuple of GPU indices stands for the whole node.
"""

from __future__ import annotations

from typing import Final

from ffd.core import effects
from ffd.core import events as ev
from ffd.core._cluster.failure_history import HARDWARE_CAUSES, Culprit, culprit, item_key
from ffd.core._cluster.node_health import drain_timer, length_ms, longest_ms, node_timer, quarantine_ms
from ffd.core._handlers.step_context import StepContext
from ffd.core._scheduler.retry_placement import is_whole_node
from ffd.core._state.apply import State
from ffd.core._text import counted, duration_text
from ffd.core.model import Attempt, AttemptId, Cause, Outcome
from ffd.core.reports import TimerFired

_WHOLE_NODE: Final[tuple[int, ...]] = ()


def review_hardware(
    work: StepContext, attempt_id: AttemptId, attempt: Attempt, outcome: Outcome, cause: Cause | None
) -> None:
    """Consider nodes for quarantine after an attempt has ended.

    After a failure, check the node that failed. After a success, check the nodes on which the item failed before,
    because the success suggests that the program was not at fault.

    Either outcome can change how long retries avoid a node, so its timer is updated too.
    """
    state = work.state
    if outcome != "succeeded":
        if cause is not None and cause.node in state.failures.nodes:
            review_node(work, cause.node)
            set_node_timer(work, cause.node)
        return

    _end_gpu_probation(work, attempt_id, attempt)
    for node in state.failures.nodes_of(item_key(attempt_id)):
        review_node(work, node)
        set_node_timer(work, node)


def _end_gpu_probation(work: StepContext, attempt_id: AttemptId, attempt: Attempt) -> None:
    """End the probation of the GPUs that a successful attempt used, because they have proved to work."""
    for place in attempt.places:
        marks = work.state.health.mark(place.node).gpus
        # A GPU is on probation if it has a mark without an end time.
        on_probation = tuple(gpu for gpu in place.gpus if gpu in marks and not marks[gpu].until_at_ms)
        if on_probation:
            work.emit(ev.NodeProven(place.node, attempt_id, on_probation))


def review_node(work: StepContext, node: str) -> None:
    """Quarantine the node, or some of its GPUs, if enough failures count against them."""
    state = work.state
    mark = state.health.mark(node)
    if mark.quarantine == "closed":
        return  # It is already in quarantine.
    blamed = _find_culprit(state, node, work.now_ms)
    if blamed is None or _is_working_again(state, node, blamed):
        return

    gpus = blamed.gpus
    if gpus and is_whole_node(state, node, (*gpus, *mark.quarantined_gpus)):
        gpus = _WHOLE_NODE  # No usable GPU would be left, or ffd cannot choose among this node's GPUs.

    duration_ms = _next_quarantine_ms(state, node, gpus, work.now_ms)
    if duration_ms is None or not _is_within_gpu_limit(state, node, gpus):
        return  # Too much of the cluster would be in quarantine.

    evidence = _evidence_text(blamed)
    why = f"{evidence}; no new work for {duration_text(duration_ms)}"
    work.emit(ev.NodeQuarantined(node, work.now_ms + duration_ms, why, gpus, evidence))


def _next_quarantine_ms(state: State, node: str, gpus: tuple[int, ...], now_ms: int) -> int | None:
    """Return how long to quarantine hardware that is at fault. The time doubles with each repeat, up to a maximum.

    Return None if the policy allows no quarantine, for example because too many whole nodes are in quarantine.
    """
    policy = state.policy
    if gpus:
        duration_ms = length_ms(state.health.mark(node), gpus, policy)
    else:
        # For a whole node, `quarantine_ms` first checks the limit on nodes and the number of failures. The caller has
        # already judged the failures, so pass a number that is always enough.
        enough_failures = policy.quarantine_failures_count
        duration_ms = quarantine_ms(state.health, node, state.capacity.nodes, policy, now_ms, enough_failures)
    return duration_ms or None


def _find_culprit(state: State, node: str, now_ms: int) -> Culprit | None:
    """Return the GPUs, or the whole node, on which enough items have failed to justify a quarantine, or None.

    On probation, one failed item is enough. Failures on GPUs that are already in quarantine do not count again.
    """
    mark = state.health.mark(node)
    quarantined_gpus = frozenset(mark.quarantined_gpus)  # membership tests only
    recent_failures = state.failures.evidence(node, state.policy, now_ms)
    failures = [failure for failure in recent_failures if quarantined_gpus.isdisjoint(failure.gpus)]
    if mark.quarantine == "probation":  # The whole node is on probation.
        return culprit(failures, item_count=1)

    # These failures involve no quarantined GPU, so any of their GPUs that has a mark is on probation.
    probation_failures = [failure for failure in failures if any(gpu in mark.gpus for gpu in failure.gpus)]
    blamed = culprit(probation_failures, item_count=1)
    if blamed is not None:
        return blamed
    return culprit(failures, item_count=state.policy.quarantine_failures_count)


def _is_working_again(state: State, node: str, blamed: Culprit) -> bool:
    """Return whether an attempt has started on the suspected hardware since its last failure, and is still running.

    `blamed` holds the suspected GPUs of `node` and their failures. A running attempt suggests that something else, such
    as a brief storage outage, caused the failures. It does not excuse a last failure that was a lost node or a GPU
    error, so return False for those.
    """
    last_failure = blamed.failures[-1]
    if last_failure.kind in HARDWARE_CAUSES:
        return False
    for _, attempt, _ in state.active_attempts():
        if attempt.running_at_ms <= last_failure.at_ms:
            continue
        for place in attempt.places:
            if place.node != node:
                continue
            if not blamed.gpus or any(gpu in blamed.gpus for gpu in place.gpus):
                return True
    return False


def _is_within_gpu_limit(state: State, node: str, gpus: tuple[int, ...]) -> bool:
    """Return whether quarantining `gpus` leaves at most `quarantine_nodes_percent` of all GPUs in quarantine.

    An empty `gpus` stands for the whole node.
    """
    total_gpus = 0
    quarantined_gpus = len(gpus)
    for other in state.nodes:
        total_gpus += other.gpu_count
        mark = state.health.mark(other.name)
        is_about_to_close = other.name == node and not gpus
        if mark.quarantine == "closed" or is_about_to_close:
            quarantined_gpus += other.gpu_count
        elif mark.gpus:
            quarantined_gpus += len(mark.quarantined_gpus)
    return quarantined_gpus * 100 <= total_gpus * state.policy.quarantine_nodes_percent


def _evidence_text(blamed: Culprit) -> str:
    last_failure = blamed.failures[-1]
    elsewhere = "" if last_failure.kind in HARDWARE_CAUSES else " that then succeeded elsewhere"
    return f"failures of {counted(blamed.item_count, 'item')}{elsewhere} (most recent: {last_failure.kind})"


# --------------------------------------------------------------------------------------------------------------- timers


def set_node_timer(work: StepContext, node: str) -> None:
    """Set a node's two timers as needed: one for its scheduled drain, and one for the next restriction to end.

    A restriction is a GPU's quarantine, or the period in which retries avoid the node as a suspect. When one ends,
    `node_timer_fired` sets the timer for the next.
    """
    state = work.state
    mark = state.health.mark(node)
    if mark.planned_drain is not None:
        work.effect(effects.SetTimer(drain_timer(node), mark.planned_drain.at_ms))

    deadlines = [_gpu_end_at_ms(work, mark.gpus[gpu].until_at_ms) for gpu in mark.quarantined_gpus]
    _, suspect_until_ms = state.failures.suspect(node, state.policy)
    if suspect_until_ms > work.now_ms:
        deadlines.append(suspect_until_ms)
    if deadlines:
        work.effect(effects.SetTimer(node_timer(node), min(deadlines)))


def node_timer_fired(work: StepContext, report: TimerFired) -> None:
    """Put the GPUs whose quarantine is over on probation, and let the scheduler reconsider the pending items."""
    state = work.state
    node = report.timer.attempt.task  # A node's timer stores the node name in this field.
    mark = state.health.mark(node)
    due = tuple(gpu for gpu in mark.quarantined_gpus if _gpu_end_at_ms(work, mark.gpus[gpu].until_at_ms) <= work.now_ms)
    if due:
        work.emit(ev.NodeOnProbation(node, due))

    # Items that did not fit, such as retries that avoided the node, may fit now.
    state.ready_queue.unblock()
    state.ready_queue.mark_dirty()
    set_node_timer(work, node)  # for the node's next deadline


def _gpu_end_at_ms(work: StepContext, until_at_ms: int) -> int:
    """Return when a GPU's quarantine ends, given its stored end time `until_at_ms`.

    A time beyond the longest possible quarantine means that the clock was set back. The quarantine then ends now.
    """
    if until_at_ms > work.now_ms + longest_ms(work.state.policy):
        return work.now_ms
    return until_at_ms
