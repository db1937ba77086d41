"""Quarantine the nodes and GPUs that cause failures, and return GPUs to service afterwards.

`_cluster.failure_history` says which failures count and which hardware they point to. `_cluster.node_health` has the
states and durations of a quarantine.

Hardware in quarantine (the state `closed`) gets no new work. Afterwards, it is on *probation*: one success clears it,
and one failure quarantines it again. A node's *mark* is its health record.
"""

from __future__ import annotations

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


def review_hardware(
    work: StepContext, attempt_id: AttemptId, attempt: Attempt, outcome: Outcome, cause: Cause | None
) -> None:
    """Consider nodes for quarantine after an attempt has ended.

    After a failure, check the node that failed. After a success, check the nodes on which the item failed before,
    because the success suggests that the program was not at fault.

    A success also ends the probation of the attempt's GPUs.
    """
    state = work.state
    if outcome != "succeeded":
        if cause is not None and cause.node in state.failures.nodes:
            review_node(work, cause.node)
            set_node_timer(work, cause.node)
        return
    for place in attempt.places:
        marks = state.health.mark(place.node).gpus
        # A GPU is on probation if it has a mark without an end time.
        proven = tuple(gpu for gpu in place.gpus if gpu in marks and not marks[gpu].until_at_ms)
        if proven:
            work.emit(ev.NodeProven(place.node, attempt_id, proven))
    for node in state.failures.nodes_of(item_key(attempt_id)):
        review_node(work, node)
        set_node_timer(work, node)


def review_node(work: StepContext, node: str) -> None:
    """Quarantine the node, or some of its GPUs, if enough failures count against them.

    Do nothing if the hardware is working again, or if too much of the cluster would then be in quarantine.
    """
    state = work.state
    policy = state.policy
    mark = state.health.mark(node)
    if mark.quarantine == "closed":
        return
    found = _find_culprit(state, node, work.now_ms)
    if found is None or _is_working_again(state, node, found):
        return
    gpus = found.gpus
    if gpus and is_whole_node(state, node, (*gpus, *mark.quarantined_gpus)):
        gpus = ()  # Quarantine the node itself.
    if gpus:
        # The duration doubles with each repeated quarantine, up to a limit.
        duration_ms = length_ms(mark, gpus, policy)
    else:
        count = max(found.item_count, policy.quarantine_failures_count)  # a GPU on probation needs only one failure
        # The duration is 0 if too many nodes are already in quarantine.
        duration_ms = quarantine_ms(state.health, node, state.capacity.nodes, policy, work.now_ms, count)
    if duration_ms and _is_within_gpu_limit(state, node, gpus):
        evidence = _evidence_text(found)
        why = f"{evidence}; no new work for {duration_text(duration_ms)}"
        work.emit(ev.NodeQuarantined(node, work.now_ms + duration_ms, why, gpus, evidence))


def _find_culprit(state: State, node: str, now_ms: int) -> Culprit | None:
    """Return the node's hardware that deserves a quarantine. Hardware on probation needs only one failure."""
    mark = state.health.mark(node)
    policy = state.policy
    quarantined = frozenset(mark.quarantined_gpus)  # membership tests only
    failures = [
        failure for failure in state.failures.evidence(node, policy, now_ms) if quarantined.isdisjoint(failure.gpus)
    ]
    if mark.quarantine == "probation":  # The whole node is on probation.
        return culprit(failures, 1)
    on_probation_gpus = [failure for failure in failures if any(gpu in mark.gpus for gpu in failure.gpus)]
    return culprit(on_probation_gpus, 1) or culprit(failures, policy.quarantine_failures_count)


def _is_working_again(state: State, node: str, found: Culprit) -> bool:
    """Return whether an attempt has started on the blamed hardware since its last failure, and is still running.

    This prevents a quarantine after a brief outage of a shared service, when retries succeed on other nodes although no
    node was at fault. Always return False if the last failure was a lost node or a GPU error.
    """
    last = found.failures[-1]
    if last.kind in HARDWARE_CAUSES:
        return False
    for _, running, _ in state.active_attempts():
        if running.running_at_ms <= last.at_ms:
            continue
        for place in running.places:
            if place.node != node:
                continue
            if not found.gpus or any(gpu in found.gpus for gpu in place.gpus):
                return True
    return False


def _is_within_gpu_limit(state: State, node: str, gpus: tuple[int, ...]) -> bool:
    """Return whether quarantining `gpus` leaves at most `quarantine_nodes_percent` of all GPUs in quarantine.

    An empty `gpus` stands for the whole node.
    """
    total = closed = 0
    for other in state.nodes:
        mark = state.health.mark(other.name)
        total += other.gpu_count
        if mark.quarantine == "closed" or (other.name == node and not gpus):
            closed += other.gpu_count
        elif mark.gpus:
            closed += len(mark.quarantined_gpus)
    return (closed + len(gpus)) * 100 <= total * state.policy.quarantine_nodes_percent


def _evidence_text(found: Culprit) -> str:
    last = found.failures[-1]
    elsewhere = "" if last.kind in HARDWARE_CAUSES else " that then succeeded elsewhere"
    return f"failures of {counted(found.item_count, 'item')}{elsewhere} (most recent: {last.kind})"


# --------------------------------------------------------------------------------------------------------------- timers


def set_node_timer(work: StepContext, node: str) -> None:
    """Set the timers for a node's scheduled drain, its GPUs' quarantines, and the time for which retries avoid it."""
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
    state.ready_queue.unblock()  # retries may have been avoiding the node
    state.ready_queue.mark_dirty()
    set_node_timer(work, node)


def _gpu_end_at_ms(work: StepContext, until_at_ms: int) -> int:
    """Return when a GPU's quarantine ends. If the clock was set far back, it ends now."""
    if until_at_ms > work.now_ms + longest_ms(work.state.policy):
        return work.now_ms
    return until_at_ms
