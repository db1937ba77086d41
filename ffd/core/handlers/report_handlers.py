"""Observe: reports become facts about attempts. The only place that knows staleness (S11): a report whose attempt is
not its item's live one is counted and dropped, whatever it says.

Called by `core.step`, one function per report. What follows from the facts is `finish`.
"""

from __future__ import annotations

import signal
from collections.abc import Mapping
from itertools import islice
from typing import Any, cast

from msgspec.structs import replace

from ffd.core import effects, reports
from ffd.core import events as ev
from ffd.core.cluster.gpu_assignment import place_on
from ffd.core.cluster.node_health import blamed_node, end_at_ms, proven_nodes
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import (
    DOOMED_CAUSES,
    RUNTIME_CAUSES,
    Attempt,
    AttemptId,
    Cause,
    CauseKind,
    Item,
    Node,
    Outcome,
    Place,
    Timer,
)
from ffd.core.spec import Task
from ffd.core.state.indexes import Current
from ffd.core.text import duration_text
from ffd.core.workflow.live import LiveWorkflow
from ffd.core.workflow.outputs import OutputFault, never_set, read_outputs, size_bytes
from ffd.errors import Refusal

FEW_NODES_COUNT = 16  # so many are always stored together
WARNINGS_COUNT, WARNING_CHARS = 10, 300  # that are kept of one attempt's outputs


def replica_started(work: StepContext, report: reports.ReplicaStarted) -> None:
    """A stale one tells of a replica that may live on without right (a lost node came back): it is stopped (S3)."""
    found = work.state.current(report.attempt)
    if found is None:
        work.state.stale_count += 1
        work.effect(effects.Stop(report.attempt, report.rank + 1, 0, "cancelled"))
        return
    _, _, item, live = found
    if not _is_news(live, report.rank):
        return
    _correct_place(work, report.attempt, found, report.rank, report.place)
    if item.state != "launching" or report.rank in live.started:
        return
    if len(live.places) > 1 and len(_seen(live) | {report.rank}) < len(live.places):
        work.emit(ev.ReplicaStarted(report.attempt, report.rank))
    else:
        work.emit(ev.AttemptRunning(report.attempt))


def _is_news(live: Attempt, rank: int) -> bool:
    """Is this a replica of the attempt that has not ended yet?"""
    return 0 <= rank < len(live.places) and rank not in live.exited


def _correct_place(work: StepContext, attempt_id: AttemptId, found: Current, rank: int, told: Place | None) -> None:
    """The runtime chose the node: room is reserved, and failures are counted, where the replica really is."""
    _, task, _, attempt = found
    known = attempt.places[rank]
    if told is None or (told.node == known.node and (told.gpus, told.mig) in (((), ()), (known.gpus, known.mig))):
        return
    place = place_on(work.state.space.nodes.get(told.node), told, task.vertex.spec.resources)
    if place != known:
        work.emit(ev.ReplicaMoved(attempt_id, rank, place))


def _seen(live: Attempt) -> frozenset[int]:
    """Ranks that have started, some of which may have ended."""
    return frozenset((*live.started, *live.exited))


def replica_exited(work: StepContext, report: reports.ReplicaExited) -> None:
    found = work.state.current(report.attempt)
    if found is None:
        _stale(work, report.attempt)
        return
    _, task, _, attempt = found
    if not _is_news(attempt, report.rank):
        return
    _correct_place(work, report.attempt, found, report.rank, report.place)
    outputs: dict[str, Any] = {}
    warnings: dict[str, str] = {}
    cause = _cause_of(report, attempt, work.state.limits.tail_bytes)
    if cause is None and report.outputs:
        spec, limits, is_text = task.vertex.spec, work.state.limits, not report.outputs_are_json
        outputs, faults = read_outputs(spec, report.outputs, attempt.outputs, limits, is_text=is_text)
        warnings = _warnings(faults)
    if report.output_fault:
        warnings[""] = report.output_fault[:WARNING_CHARS]
    code = 128 + report.signal if report.signal else report.exit_code
    _replica_gone(work, report.attempt, found, report.rank, code, cause, outputs, warnings, report.metrics)


def _warnings(faults: Mapping[str, OutputFault]) -> dict[str, str]:
    """In words, of the first outputs: a file may hold any number of wrong lines."""
    return {name[:WARNING_CHARS]: str(fault)[:WARNING_CHARS] for name, fault in islice(faults.items(), WARNINGS_COUNT)}


def launch_failed(work: StepContext, report: reports.LaunchFailed) -> None:
    found = work.state.current(report.attempt)
    if found is None:
        _stale(work, report.attempt)
        return
    _, _, _, running = found
    if not _is_news(running, report.rank):
        return
    _correct_place(work, report.attempt, found, report.rank, report.place)
    message, node = report.message[: work.state.limits.tail_bytes], running.places[report.rank].node
    cause = Cause(_kind(report.kind), message, rank=report.rank, node=node)
    _replica_gone(work, report.attempt, found, report.rank, -1, cause, {}, {}, {})


def _replica_gone(
    work: StepContext,
    attempt_id: AttemptId,
    found: Current,
    rank: int,
    code: int,
    cause: Cause | None,
    outputs: dict[str, Any],
    warnings: dict[str, str],
    metrics: dict[str, Any],
) -> None:
    """One replica is gone. The first failing one stops its gang; the last one ends the attempt. `outputs` and
    `warnings`: what its file gave."""
    live, _, item, attempt = found
    spec = live.dag.tasks[attempt_id.task]
    if len(attempt.places) > 1:
        if outputs or warnings:
            work.emit(ev.OutputsSet(attempt_id, outputs, warnings or None))
            outputs, warnings = {}, {}
        work.emit(ev.ReplicaEnded(attempt_id, rank, code))
        if len(attempt.exited) < len(attempt.places):
            _stop_rest(work, attempt_id, item, attempt, rank, cause, spec)
            if item.state == "launching" and len(_seen(attempt)) == len(attempt.places):
                work.emit(ev.AttemptRunning(attempt_id))  # its exit was the first that was heard of the last one
            return
    outcome, cause = _outcome(attempt, cause)
    if outcome == "succeeded":
        odd = _all_warnings(attempt, spec, outputs, warnings)
        is_whole = spec.checkpoint is None or attempt_id.attempt == 1
        work.emit(ev.AttemptEnded(attempt_id, outcome, cause, outputs, odd or None, is_whole, metrics))
    else:
        work.emit(ev.AttemptEnded(attempt_id, outcome, cause, {}, metrics=metrics))
    _tell_of_nodes(work, attempt_id, attempt, outcome, cause)


def _all_warnings(attempt: Attempt, task: Task, outputs: dict[str, Any], warnings: dict[str, str]) -> dict[str, str]:
    """What is odd about all outputs of an attempt that succeeded, the last of which came with its end."""
    if attempt.warnings:
        warnings = {**{name: said for name, said in attempt.warnings.items() if name not in outputs}, **warnings}
    return {**never_set(task, {**attempt.outputs, **outputs}), **warnings} if task.outputs else warnings


def _tell_of_nodes(
    work: StepContext, attempt_id: AttemptId, attempt: Attempt, outcome: Outcome, cause: Cause | None
) -> None:
    """What the end of an attempt says of the nodes it ran on."""
    health = work.state.health
    if outcome == "succeeded" and health.marks:
        for node in proven_nodes(health, attempt):
            work.emit(ev.NodeProven(node, attempt_id))
    elif cause is not None:
        node = blamed_node(health, attempt, cause)
        if node:
            work.emit(ev.NodeFailed(node, cause.kind, attempt_id))


def _stop_rest(
    work: StepContext, attempt_id: AttemptId, item: Item, attempt: Attempt, rank: int, cause: Cause | None, spec: Task
) -> None:
    """A gang stands or falls together: the others are stopped by the first failure, or when the leader is done."""
    if attempt.stop_cause is not None or item.state not in ("launching", "running"):
        return
    if cause is not None:
        work.emit(ev.AttemptStopping(attempt_id, cause, work.stop_grace_ms(spec)))
    elif rank == 0 and spec.gang.success == "leader":
        done = Cause("leader-done", "rank 0 succeeded", rank=0, exit_code=0)
        work.emit(ev.AttemptStopping(attempt_id, done, work.stop_grace_ms(spec)))


def _outcome(attempt: Attempt, cause: Cause | None) -> tuple[Outcome, Cause | None]:
    """What an attempt ends as, once nothing of it lives. Why it was stopped weighs more than how its replicas died;
    a replica that finished well before the stop reached it does not undo the stop."""
    stopped = attempt.stop_cause
    if stopped is None:
        return ("failed", cause) if cause else ("succeeded", None)
    if stopped.kind == "leader-done":
        return "succeeded", None
    if stopped.kind == "timeout" and cause is not None and len(attempt.places) == 1:
        stopped = replace(stopped, rank=0, tail=cause.tail, node=cause.node)  # its last lines tell where it hung
    return ("cancelled" if stopped.kind in DOOMED_CAUSES else "failed"), stopped


def _cause_of(report: reports.ReplicaExited, attempt: Attempt, tail_bytes: int) -> Cause | None:
    """Why a replica's exit is a failure; None when it is none."""
    if report.exit_code == 0 and not report.signal and not report.kind:
        return None
    tail, node = _cut(report.tail, tail_bytes), attempt.places[report.rank].node
    message = report.message[:tail_bytes] or _exit_words(report)
    return Cause(_kind(report.kind), message, report.rank, report.exit_code, report.signal, tail, node=node)


def _kind(kind: str) -> CauseKind:
    return cast(CauseKind, kind) if kind in RUNTIME_CAUSES else "error"


def _cut(tail: str, limit_bytes: int) -> str:
    """The end of `tail`, at most `limit_bytes` of it, cut between characters."""
    data = tail.encode(errors="replace")
    return tail if len(data) <= limit_bytes else data[-limit_bytes:].decode(errors="ignore")


def _exit_words(report: reports.ReplicaExited) -> str:
    if report.signal:
        try:
            return f"killed by {signal.Signals(report.signal).name}"
        except ValueError:
            return f"killed by signal {report.signal}"
    return f"exit code {report.exit_code}" if report.exit_code >= 0 else "its exit status is unknown"


# ------------------------------------------------------------------------------------------------ SDK facts


def outputs_reported(work: StepContext, report: reports.OutputsReported) -> None:
    """Commit outputs of the live attempt. Answer: None, or a Refusal to the caller."""
    found = work.state.current(report.attempt)
    if found is None:
        _refuse_stale(work)
        return
    live, _, _, attempt = found
    pairs = report.outputs.items()
    outputs, faults = read_outputs(live.dag.tasks[report.attempt.task], pairs, attempt.outputs, work.state.limits)
    refused = next((fault for fault in faults.values() if not fault.is_slip), None)
    if refused is not None:
        work.answer(Refusal(str(refused), code=refused.code, field=refused.field))
        return
    warnings, known = _warnings(faults), attempt.warnings or {}
    is_new = any(name not in attempt.outputs or attempt.outputs[name] != value for name, value in outputs.items())
    if is_new or any(known.get(name) != said for name, said in warnings.items()):
        work.emit(ev.OutputsSet(report.attempt, outputs, warnings or None))  # a repeated call adds nothing to the story
    work.answer(None)


def checkpoint_reported(work: StepContext, report: reports.CheckpointReported) -> None:
    """Save a checkpoint of the live attempt (S25: the last acknowledged one goes to the next attempt)."""
    if not work.state.is_live(report.attempt):
        _refuse_stale(work)
        return
    try:
        size_bytes(report.value)
    except ValueError as error:
        work.answer(Refusal(f"the checkpoint {error}", field="checkpoint"))
        return
    work.emit(ev.CheckpointSaved(report.attempt, report.value))
    work.answer(None)


def inputs_read(work: StepContext, report: reports.InputsRead) -> None:
    found = work.state.current(report.attempt)
    if found is None:
        _refuse_stale(work)
        return
    _, _, item, _ = found
    if not item.has_inputs:
        work.emit(ev.InputsRead(report.attempt))
    work.answer(None)


def _refuse_stale(work: StepContext) -> None:
    work.state.stale_count += 1
    work.answer(Refusal("another attempt of this task has taken over", code="superseded"))


# --------------------------------------------------------------------------------------- timers, nodes, restart


def timer_fired(work: StepContext, report: reports.TimerFired) -> None:
    TIMERS[report.timer.kind](work, report)


def _queue_timer(work: StepContext, report: reports.TimerFired) -> None:
    attempt = report.timer.attempt
    found = work.state.find(attempt)
    if found is None:
        return
    live, _, item = found
    if item.state != "ready" or item.number != attempt.attempt:
        return
    queue_ms, since_ms = live.dag.tasks[attempt.task].timeouts.queue_ms, live.waits_since_ms(attempt.task, attempt.item)
    if since_ms is not None and _is_due(work, report.timer, since_ms + queue_ms):
        cause = Cause("queue-timeout", f"not admitted within {duration_text(queue_ms)}")
        work.emit(ev.ItemEnded(attempt, "failed", cause))


def _is_due(work: StepContext, timer: Timer, due_at_ms: int) -> bool:
    """A timer of an earlier round may fire late, under a name that is in use again: then it is set for its time."""
    if due_at_ms > work.now_ms:
        work.effect(effects.SetTimer(timer, due_at_ms))
    return due_at_ms <= work.now_ms


def _wait_timer(work: StepContext, report: reports.TimerFired) -> None:
    """A gang waited as long as it wanted for its full size: fewer replicas will do."""
    attempt = report.timer.attempt
    found = work.state.find(attempt)
    if found is None:
        return
    live, _, item = found
    if item.state != "ready" or item.number != attempt.attempt:
        return
    wait_ms, since_ms = live.dag.tasks[attempt.task].gang.wait_ms, live.waits_since_ms(attempt.task, attempt.item)
    if since_ms is not None and _is_due(work, report.timer, since_ms + wait_ms):
        work.state.accept_less(live, attempt.task, attempt.item)


def _run_timer(work: StepContext, report: reports.TimerFired) -> None:
    found = work.state.current(report.timer.attempt)
    if found is None:
        return
    live, _, item, _ = found
    if item.state == "running":
        timeout_ms = live.dag.tasks[report.timer.attempt.task].timeouts.run_ms
        _time_out(work, report.timer.attempt, live, Cause("timeout", f"ran longer than {duration_text(timeout_ms)}"))


def _start_timer(work: StepContext, report: reports.TimerFired) -> None:
    found = work.state.current(report.timer.attempt)
    if found is None:
        return
    live, _, item, _ = found
    if item.state == "launching":
        _time_out(work, report.timer.attempt, live, Cause("launch", "not all replicas started in time"))


def _idle_timer(work: StepContext, report: reports.TimerFired) -> None:
    found = work.state.current(report.timer.attempt)
    if found is None:
        return
    live, _, item, running = found
    if item.state != "running":
        return
    idle_ms = live.dag.tasks[report.timer.attempt.task].timeouts.idle_ms
    if _is_due(work, report.timer, max(report.active_at_ms, running.running_at_ms) + idle_ms):
        cause = Cause("timeout", f"no log line, progress or heartbeat for {duration_text(idle_ms)}")
        _time_out(work, report.timer.attempt, live, cause)


def _time_out(work: StepContext, attempt: AttemptId, live: LiveWorkflow, cause: Cause) -> None:
    work.emit(ev.AttemptStopping(attempt, cause, work.stop_grace_ms(live.dag.tasks[attempt.task])))


def _workflow_timer(work: StepContext, report: reports.TimerFired) -> None:
    live = work.state.workflows.get(report.timer.attempt.workflow)
    if live is None or live.row.finalizing or (live.row.verdict and not live.spared):
        return
    if _is_due(work, report.timer, live.row.started_at_ms + live.dag.spec.timeout_ms):
        before = f", after {live.row.cause.task} had failed" if live.row.cause else ""
        text = f"the workflow ran longer than {duration_text(live.dag.spec.timeout_ms)}{before}"
        cause = Cause("workflow-timeout", text)
        work.emit(ev.WorkflowDoomed(live.row.id, "failed", False, cause, ""))


def _backoff_timer(work: StepContext, report: reports.TimerFired) -> None:
    found = work.state.find(report.timer.attempt)
    if found is None:
        return
    _, _, item = found
    if item.state == "backoff" and item.number == report.timer.attempt.attempt:
        work.emit(ev.ItemReady(report.timer.attempt))


def _quarantine_timer(work: StepContext, report: reports.TimerFired) -> None:
    node = report.timer.attempt.task
    mark = work.state.health.mark(node)
    if mark.quarantine == "closed" and _is_due(work, report.timer, end_at_ms(mark, work.state.policy, work.now_ms)):
        work.emit(ev.NodeOnProbation(node))


TIMERS = {
    "run": _run_timer,
    "queue": _queue_timer,
    "wait": _wait_timer,
    "start": _start_timer,
    "idle": _idle_timer,
    "backoff": _backoff_timer,
    "workflow": _workflow_timer,
    "quarantine": _quarantine_timer,
}


def inventory_reported(work: StepContext, report: reports.InventoryReported) -> None:
    """Only what is otherwise is stored. Now and then all is: the event log can be trimmed before that, and is read
    faster. A few nodes cost no more than their difference."""
    state, nodes = work.state, report.nodes
    if nodes == state.nodes:
        return
    changed, removed = _difference(state.nodes, nodes)
    count = state.updated_count + len(changed) + len(removed)
    if count >= len(nodes) or len(nodes) <= FEW_NODES_COUNT or not state.has_node_rows:
        work.emit(ev.NodesChanged(nodes))
    else:
        work.emit(ev.NodesUpdated(changed, removed))


def _difference(before: tuple[Node, ...], now: tuple[Node, ...]) -> tuple[tuple[Node, ...], tuple[str, ...]]:
    """Nodes that came or changed, and the names of those that went. Both are sorted, and mostly of the same objects:
    what is alike at both ends is not looked at closely."""
    shorter = min(len(before), len(now))
    first = next((index for index, (old, new) in enumerate(zip(before, now, strict=False)) if old is not new), shorter)
    backwards = zip(reversed(before), reversed(now), strict=False)
    last = next((index for index, (old, new) in enumerate(backwards) if old is not new), shorter)
    last = min(last, shorter - first)
    known = {node.name: node for node in before[first : len(before) - last]}
    there = [(known.pop(node.name, None), node) for node in now[first : len(now) - last]]
    return tuple([node for old, node in there if old is not node and old != node]), tuple(known)


def poked(work: StepContext, report: reports.Poke) -> None:
    """Nothing happened: there is a step only so that work goes on where the last one stopped."""


def _stale(work: StepContext, attempt: AttemptId) -> None:
    work.state.stale_count += 1
    work.effect(effects.Settled(attempt))
