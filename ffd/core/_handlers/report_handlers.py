"""Turn reports from runtimes and tasks into events.

A report is an observation, such as a process exit. `completion` handles the resulting events. For expired timers and
the list of nodes, see `timers` and `inventory`.

A report is stale if it is about any attempt other than the item's current one. Stale reports are counted and discarded,
and only this module detects them (invariant S11).
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Any, cast

from msgspec.structs import replace

from ffd.core import effects, reports
from ffd.core import events as ev
from ffd.core._cluster.gpu_assignment import place_on
from ffd.core._cluster.node_health import blamed_node, gpu_error_line, proven_nodes
from ffd.core._handlers.failure_artifacts import completed_cause, record_artifacts
from ffd.core._handlers.lost_progress import with_lost_progress
from ffd.core._handlers.quarantine import review_hardware
from ffd.core._handlers.role_exits import failure_of, has_succeeded, ignored_outputs_warning
from ffd.core._handlers.role_start import unstarted_cause, with_unready_log
from ffd.core._handlers.role_stop import stop_spared_services
from ffd.core._handlers.root_cause import is_root_cause
from ffd.core._handlers.step_context import StepContext
from ffd.core._program_error import error_line
from ffd.core._roles import role_task
from ffd.core._state.indexes import AttemptLookup
from ffd.core._text import exit_status_text, some
from ffd.core._workflow.metric_outputs import MetricValues, outputs_from_metrics, split_metric_values
from ffd.core._workflow.outputs import OutputError, missing_output_warnings, read_outputs, size_bytes
from ffd.core._workflow.same_work import EDITED_FILES_WARNING
from ffd.core._workflow.staging import needs_staging
from ffd.core.model import (
    CANCELLATION_CAUSES,
    RUNTIME_CAUSES,
    Attempt,
    AttemptId,
    Cause,
    CauseKind,
    Item,
    Outcome,
    Place,
)
from ffd.core.spec import Task
from ffd.errors import Refusal

WARNINGS_COUNT, WARNING_CHARS = 10, 300  # limits on the output warnings kept per attempt


def replica_started(work: StepContext, report: reports.ReplicaStarted) -> None:
    """Record that a replica has started, and mark the attempt as running once all its replicas have started.

    If the attempt has already ended, stop the replica, because its resources may now belong to another attempt
    (invariant S3). This can happen when a lost node comes back.
    """
    current = work.state.current(report.attempt)
    if current is None:
        work.state.stale_count += 1
        # The gang's size is no longer known, so stop all ranks up to this one.
        work.effect(effects.Stop(report.attempt, ranks=report.rank + 1, grace_ms=0, reason="cancelled"))
        return
    live, task, item, attempt = current
    if not _is_active_rank(attempt, report.rank):
        return
    _correct_place(work, report.attempt, current, report.rank, report.place)
    # A replica that the task wrapper must still set up counts as started only in `replica_set_up`.
    if not (report.precedes_setup and needs_staging(live, task)):
        _count_start(work, report.attempt, item, attempt, report.rank)


def replica_set_up(work: StepContext, report: reports.ReplicaSetUp) -> None:
    """Count a replica as started, now that the task wrapper has prepared its code and inputs."""
    current = work.state.current(report.attempt)
    if current is None:
        _refuse_stale(work)
        return
    _, _, item, attempt = current
    if _is_active_rank(attempt, report.rank):
        _count_start(work, report.attempt, item, attempt, report.rank)
    work.answer(None)


def _count_start(work: StepContext, attempt_id: AttemptId, item: Item, attempt: Attempt, rank: int) -> None:
    """Record a replica's start. The last replica to start marks the whole attempt as running."""
    if item.state != "launching" or rank in attempt.started:
        return
    if len(attempt.places) > 1 and len(_started_ranks(attempt) | {rank}) < len(attempt.places):
        work.emit(ev.ReplicaStarted(attempt_id, rank))
    else:
        work.emit(ev.AttemptRunning(attempt_id))


def _is_active_rank(attempt: Attempt, rank: int) -> bool:
    """Return whether `rank` is a valid replica of the attempt and has not exited yet."""
    return 0 <= rank < len(attempt.places) and rank not in attempt.exited


def _correct_place(
    work: StepContext, attempt_id: AttemptId, current: AttemptLookup, rank: int, reported: Place | None
) -> None:
    """Update a replica's placement if the runtime chose a different node or different GPUs.

    Resource usage and failures are then attributed to the node where the replica actually runs.
    """
    _, task, _, attempt = current
    recorded = attempt.places[rank]
    if reported is None:
        return
    if reported.node == recorded.node:
        if not reported.gpus and not reported.mig:  # The runtime did not say which devices it chose.
            return
        if reported.gpus == recorded.gpus and reported.mig == recorded.mig:
            return
    spec = task.vertex_of(attempt_id.item).spec
    resources = role_task(spec, spec.gang.role_of(rank)).resources
    place = place_on(work.state.capacity.nodes.get(reported.node), reported, resources)
    if place != recorded:
        work.emit(ev.ReplicaMoved(attempt_id, rank, place))


def _started_ranks(attempt: Attempt) -> frozenset[int]:
    """Return the ranks that have started, including those that have since exited."""
    return frozenset((*attempt.started, *attempt.exited))


def replica_exited(work: StepContext, report: reports.ReplicaExited) -> None:
    """Read the failure cause, outputs and warnings from a replica's exit report, and record the exit."""
    current = work.state.current(report.attempt)
    if current is None:
        _discard_stale_exit(work, report.attempt)
        return
    _, task, _, attempt = current
    if not _is_active_rank(attempt, report.rank):
        return
    _correct_place(work, report.attempt, current, report.rank, report.place)
    outputs: dict[str, Any] = {}
    warnings: dict[str, str] = {}
    values: MetricValues = {}
    spec = task.vertex_of(report.attempt.item).spec
    limits = work.state.limits
    gang = spec.gang
    cause = _cause_of(report, attempt, limits.tail_bytes)
    if gang.roles:
        cause = _role_failure(report, spec, attempt, cause, limits.tail_bytes)
        spec = role_task(spec, gang.role_of(report.rank))
    may_leak = bool(spec.secrets) and not report.masks_secrets
    if cause is not None:
        cause = _with_log_details(work, report, spec, cause, may_leak)

    ignored = ""
    if report.outputs and gang.roles:
        ignored = ignored_outputs_warning(gang, report.rank)
    if ignored:
        if report.exit_code == 0:  # Otherwise, Kubernetes may have reported the end of the log as outputs.
            warnings = {"roles.outputs": ignored}
    elif cause is None and report.outputs:
        is_text = not report.outputs_are_json
        pairs, values = split_metric_values(spec, report.outputs, report.rank, attempt.metric_values)
        outputs, errors = read_outputs(spec, pairs, attempt.outputs, limits, is_text=is_text)
        warnings = _output_warnings(errors)
        if may_leak:  # Cut off the rejected value, which may contain a secret.
            warnings = {name: text.partition(", got ")[0] for name, text in warnings.items()}
    if cause is None:
        warnings.update(report.artifact_warnings)
    if report.output_fault:  # An error in the output file belongs to no single output, so its key is "".
        warnings[""] = report.output_fault[:WARNING_CHARS]
    if report.edited_files:
        edited = some(report.edited_files)
        warnings[EDITED_FILES_WARNING] = f"{edited} changed after the workflow started, so this result is not cached"
    code = 128 + report.signal if report.signal else report.exit_code  # as a shell reports it
    _replica_ended(work, report, current, code, cause, outputs, warnings, report.metrics, values)


def _role_failure(
    report: reports.ReplicaExited, spec: Task, attempt: Attempt, cause: Cause | None, tail_bytes: int
) -> Cause | None:
    """Return the failure that a replica's exit means for a gang with roles, or None.

    `cause` is the replica's own failure, if any. Even without one, the gang fails if the replica missed the start
    timeout, or if it is a service that is still needed. Keep at most `tail_bytes` of its log.
    """
    start_failure: Cause | None = None
    if cause is None and report.exit_code < 0:
        start_failure = unstarted_cause(spec, attempt, report.rank)
    tail = _truncate_tail(report.tail, tail_bytes)
    failure = start_failure or failure_of(spec.gang, attempt, report.rank, cause, report.at_ms, tail)
    return with_unready_log(attempt, report.rank, failure, tail)


def _with_log_details(
    work: StepContext, report: reports.ReplicaExited, spec: Task, cause: Cause, may_leak: bool
) -> Cause:
    """Add the error line from a failed replica's log to its cause, and recognize GPU errors.

    `may_leak` means that the log may contain secrets. No text from the log is kept in that case.
    """
    if cause.kind == "error" and spec.resources.gpu_count:
        line = gpu_error_line(cause.tail, work.state.policy)
        if line:
            message = cause.message if may_leak else f"{cause.message}: {line}"
            cause = replace(cause, kind="gpu-error", message=message)
    if may_leak:
        cause = replace(cause, tail="")
    if cause.kind == "error" and not report.message:
        error = error_line(cause.tail)
        if error:
            cause = replace(cause, message=f"{cause.message}: {error}")
    return cause


def _output_warnings(errors: Mapping[str, OutputError]) -> dict[str, str]:
    """Convert output errors to warnings. Keep only the first few, because a task can cause any number of errors."""
    return {name[:WARNING_CHARS]: str(error)[:WARNING_CHARS] for name, error in islice(errors.items(), WARNINGS_COUNT)}


def launch_failed(work: StepContext, report: reports.LaunchFailed) -> None:
    """Record a replica that the runtime could not start as having exited with code -1."""
    current = work.state.current(report.attempt)
    if current is None:
        _discard_stale_exit(work, report.attempt)
        return
    _, task, _, running = current
    if not _is_active_rank(running, report.rank):
        return
    _correct_place(work, report.attempt, current, report.rank, report.place)
    message = report.message[: work.state.limits.tail_bytes]
    node = running.places[report.rank].node
    cause: Cause | None = Cause(_cause_kind(report.kind), message, rank=report.rank, node=node)
    gang = task.vertex_of(report.attempt.item).spec.gang
    if gang.roles:
        cause = failure_of(gang, running, report.rank, cause, at_ms=0, tail="")  # It has no exit time or log.
    _replica_ended(work, report, current, code=-1, cause=cause, outputs={}, warnings={}, metrics={}, values={})


def _replica_ended(
    work: StepContext,
    report: reports.ReplicaExited | reports.LaunchFailed,
    current: AttemptLookup,
    code: int,
    cause: Cause | None,
    outputs: dict[str, Any],
    warnings: dict[str, str],
    metrics: dict[str, Any],
    values: MetricValues,
) -> None:
    """Record that a replica has exited or failed to launch.

    The first failure stops the rest of the gang, a later one may turn out to be the root cause (see `root_cause`), and
    the last exit ends the attempt. `outputs`, `warnings` and `values` come from the replica's output file.

    `code` is the exit status, and `cause` is None unless the replica failed. `values` holds the metric values that can
    become outputs if the attempt succeeds.
    """
    _, task, item, attempt = current
    attempt_id = report.attempt
    rank = report.rank
    spec = task.vertex_of(attempt_id.item).spec
    root: Cause | None = None
    if cause is not None and is_root_cause(cause, report.at_ms, attempt):
        root = cause
    at_ms = report.at_ms
    if spec.stored_on_failure:
        completed = completed_cause(attempt, cause)
        if completed is not None:
            root = completed
            at_ms = 0  # the program failed before the upload, and so before the other replicas
    if len(attempt.places) > 1:
        if outputs or warnings or values:
            work.emit(ev.OutputsSet(attempt_id, outputs, warnings or None, values or None))
            # The attempt now holds these, so `AttemptEnded` need not repeat them.
            outputs = {}
            warnings = {}
        is_first_failure = cause is not None and attempt.stop_cause is None
        if root is None and not is_first_failure:
            at_ms = 0  # Record the time only for the exit that becomes the attempt's cause.
        work.emit(ev.ReplicaEnded(attempt_id, rank, code, root, at_ms))
        if len(attempt.exited) < len(attempt.places):
            _stop_remaining_replicas(work, attempt_id, item, attempt, rank, cause, spec)
            if item.state == "launching" and len(_started_ranks(attempt)) == len(attempt.places):
                work.emit(ev.AttemptRunning(attempt_id))  # the last replica exited before its start was reported
            return
    outcome, cause = _outcome(root or attempt.stop_cause, cause, len(attempt.places))
    use = report.use if isinstance(report, reports.ReplicaExited) else None
    if outcome == "succeeded":
        values = attempt.metric_values or values
        if values:
            given = {**attempt.outputs, **outputs}
            rejected = {*warnings, *(attempt.warnings or ())}
            metric_outputs, metric_warnings = outputs_from_metrics(spec, values, given, rejected, work.state.limits)
            outputs = {**outputs, **metric_outputs}
            warnings = {**warnings, **metric_warnings}
        all_warnings = with_lost_progress(_all_warnings(attempt, spec, outputs, warnings), item, attempt, outcome)
        is_full_run = spec.checkpoint is None or attempt_id.attempt == 1
        work.emit(ev.AttemptEnded(attempt_id, outcome, cause, outputs, all_warnings, is_full_run, metrics, use))
    else:
        if spec.stored_on_failure:  # the stop may have come too late to keep the artifacts from being stored
            record_artifacts(work, attempt_id, spec.gang.lead_rank, {**attempt.outputs, **outputs})
        kept = with_lost_progress({}, item, attempt, outcome)
        work.emit(ev.AttemptEnded(attempt_id, outcome, cause, {}, kept, metrics=metrics, use=use))
    _update_node_health(work, attempt_id, attempt, outcome, cause)


def _all_warnings(attempt: Attempt, task: Task, outputs: dict[str, Any], warnings: dict[str, str]) -> dict[str, str]:
    """Collect all warnings about a successful attempt's outputs, including declared outputs that were never set.

    `outputs` and `warnings` come from the last replica's exit report. They are merged with those reported earlier.
    """
    if attempt.warnings:
        earlier = {name: text for name, text in attempt.warnings.items() if name not in outputs}
        warnings = {**earlier, **warnings}
    if not task.outputs:
        return warnings
    missing = missing_output_warnings(task, {**attempt.outputs, **outputs})
    return {**missing, **warnings}


def _update_node_health(
    work: StepContext, attempt_id: AttemptId, attempt: Attempt, outcome: Outcome, cause: Cause | None
) -> None:
    """Record what an attempt's outcome says about the health of its nodes.

    A success ends the probation of previously quarantined nodes. An infrastructure failure can count against a node.
    """
    health = work.state.health
    if outcome == "succeeded" and health.marks:  # `marks` is empty if no node has a health record.
        for node in proven_nodes(health, attempt):
            work.emit(ev.NodeProven(node, attempt_id))
    elif cause is not None:
        node = blamed_node(health, attempt, cause)
        if node:
            work.emit(ev.NodeFailed(node, cause.kind, attempt_id))
    if work.state.failures.nodes or health.marks:
        review_hardware(work, attempt_id, attempt, outcome, cause)


def _stop_remaining_replicas(
    work: StepContext, attempt_id: AttemptId, item: Item, attempt: Attempt, rank: int, cause: Cause | None, spec: Task
) -> None:
    """Stop a gang's remaining replicas if the exit of one replica decides the attempt's outcome.

    A failure always decides the outcome. With `gang.success: leader`, so does the success of rank 0. For gang
    roles, see `role_exits` and `role_stop`.
    """
    if attempt.stop_cause is not None and spec.gang.roles:
        stop_spared_services(work, attempt_id, spec, item, attempt, rank)
    if attempt.stop_cause is not None or item.state not in ("launching", "running"):
        return
    if cause is not None:
        work.emit(ev.AttemptStopping(attempt_id, cause, work.stop_grace_ms(spec)))
    elif rank == 0 and spec.gang.success == "leader":
        done = Cause("leader-done", "rank 0 succeeded", rank=0, exit_code=0)
        work.emit(ev.AttemptStopping(attempt_id, done, work.stop_grace_ms(spec)))
    elif spec.gang.roles and has_succeeded(spec.gang, attempt):
        done = Cause("leader-done", "the gang roles that are not services succeeded", rank=rank, exit_code=0)
        work.emit(ev.AttemptStopping(attempt_id, done, work.stop_grace_ms(spec)))


def _outcome(stopped: Cause | None, cause: Cause | None, replicas: int) -> tuple[Outcome, Cause | None]:
    """Return the outcome and cause of an attempt whose replicas have all exited.

    `stopped` is the reason why the attempt was stopped, and `cause` is the last replica's failure. The reason for a
    stop takes precedence, even if a replica succeeded before the stop request reached it.
    """
    if stopped is None:
        return ("failed", cause) if cause else ("succeeded", None)
    if stopped.kind == "leader-done":  # The replicas that decide the outcome succeeded, so ffd stopped the rest.
        return "succeeded", None
    if stopped.kind == "timeout" and cause is not None and replicas == 1:
        stopped = replace(stopped, rank=0, tail=cause.tail, node=cause.node)  # the log tail shows where it hung
    if stopped.kind in CANCELLATION_CAUSES:
        return "cancelled", stopped
    return "failed", stopped


def _cause_of(report: reports.ReplicaExited, attempt: Attempt, tail_bytes: int) -> Cause | None:
    """Return the failure cause for a replica's exit, or None if the replica did not fail."""
    if report.exit_code == 0 and not report.signal and not report.kind:
        return None
    if attempt.stop_cause is not None and report.exit_code < 0 and not report.signal and not report.kind:
        return None  # the stop kept the replica from starting
    tail = _truncate_tail(report.tail, tail_bytes)
    node = attempt.places[report.rank].node
    message = report.message[:tail_bytes] or exit_status_text(report.exit_code, report.signal)
    return Cause(_cause_kind(report.kind), message, report.rank, report.exit_code, report.signal, tail, node=node)


def _cause_kind(kind: str) -> CauseKind:
    """Return the failure kind that a runtime reported, or `error` if runtimes may not report that kind."""
    if kind in RUNTIME_CAUSES or kind == "output":
        return cast(CauseKind, kind)
    return "error"


def _truncate_tail(tail: str, limit_bytes: int) -> str:
    """Return at most the last `limit_bytes` bytes of `tail`, without splitting a UTF-8 character."""
    data = tail.encode(errors="replace")
    if len(data) <= limit_bytes:
        return tail
    return data[-limit_bytes:].decode(errors="ignore")


# ---------------------------------------------------------------------------------------------- SDK reports


def outputs_reported(work: StepContext, report: reports.OutputsReported) -> None:
    """Record the outputs that a running attempt set through the SDK. Respond with an error, or None on success."""
    current = work.state.current(report.attempt)
    if current is None:
        _refuse_stale(work)
        return
    live, _, _, attempt = current
    spec = live.dag.tasks[report.attempt.task]
    pairs = report.outputs.items()
    outputs, errors = read_outputs(spec, pairs, attempt.outputs, work.state.limits, is_text=report.is_text)
    fatal = next((error for error in errors.values() if not error.is_warning), None)
    if fatal is not None:
        work.answer(Refusal(str(fatal), code=fatal.code, field=fatal.field))
        return
    warnings = _output_warnings(errors)
    known = attempt.warnings or {}
    is_new = any(name not in attempt.outputs or attempt.outputs[name] != value for name, value in outputs.items())
    if is_new or any(known.get(name) != text for name, text in warnings.items()):
        work.emit(ev.OutputsSet(report.attempt, outputs, warnings or None))  # a repeated call emits no event
    work.answer(None)


def checkpoint_reported(work: StepContext, report: reports.CheckpointReported) -> None:
    """Save a checkpoint. The next attempt receives the last acknowledged checkpoint (invariant S25)."""
    if not work.state.is_live(report.attempt):
        _refuse_stale(work)
        return
    try:
        size = size_bytes(report.value)
    except ValueError as error:
        work.answer(Refusal(f"the checkpoint {error}", field="checkpoint"))
        return
    limit = work.state.limits.checkpoint_bytes
    if size > limit:
        message = f"the checkpoint is {size} bytes of JSON, which exceeds limits.checkpoint_bytes ({limit})"
        hint = "write large data to FFD_CHECKPOINT_DIR, and save its path"
        work.answer(Refusal(message, code="limit", field="limits.checkpoint_bytes", hint=hint))
        return
    work.emit(ev.CheckpointSaved(report.attempt, report.value))
    work.answer(None)


def inputs_read(work: StepContext, report: reports.InputsRead) -> None:
    """Record that the program read its parameters and upstream outputs through the SDK, which affects its cache key."""
    current = work.state.current(report.attempt)
    if current is None:
        _refuse_stale(work)
        return
    _, _, item, _ = current
    if not item.has_inputs:
        work.emit(ev.InputsRead(report.attempt))
    work.answer(None)


def _refuse_stale(work: StepContext) -> None:
    work.state.stale_count += 1
    work.answer(Refusal("this attempt has ended or was replaced by a newer attempt", code="superseded"))


# ------------------------------------------------------------------------------------------------ other reports


def poked(work: StepContext, report: reports.Poke) -> None:
    """Do nothing. A `Poke` is an empty input that only makes the state machine run and continue postponed work."""


def records_queued(work: StepContext, report: reports.RecordsQueued) -> None:
    """Respond without changing the state. The daemon sends this empty input to get its records committed."""
    work.answer(None)


def _discard_stale_exit(work: StepContext, attempt: AttemptId) -> None:
    """Count a stale report of a replica's end, and tell the runtime that the attempt's outcome is already recorded."""
    work.state.stale_count += 1
    work.effect(effects.Settled(attempt))
