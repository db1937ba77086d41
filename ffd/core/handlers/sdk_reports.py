"""Turn a running task's calls through the SDK into events. A call from a stale attempt is refused (invariant S11)."""

from ffd.core import events as ev
from ffd.core import reports
from ffd.core.handlers.report_handlers import warnings_of_outputs
from ffd.core.handlers.step_context import StepContext
from ffd.core.workflow.outputs import FIRST_RANK, is_set_by_lower_rank, read_outputs, size_bytes
from ffd.core.workflow.same_work import is_same_value
from ffd.errors import Refusal


def outputs_reported(context: StepContext, report: reports.OutputsReported) -> None:
    """Record the outputs that a running attempt set through the SDK. Respond with an error, or None on success."""
    current = context.state.current(report.attempt)
    if current is None:
        context.refuse_stale()
        return

    live, _, _, attempt = current
    spec = live.dag.tasks[report.attempt.task]
    rank = (report.rank, report.process)  # If several processes set one output, the lowest rank's value wins.
    pairs = [pair for pair in report.outputs.items() if not is_set_by_lower_rank(spec, attempt, pair[0], rank)]
    outputs, errors = read_outputs(spec, pairs, attempt.outputs, context.state.limits, is_text=report.is_text)
    fatal = next((error for error in errors.values() if not error.is_warning), None)
    if fatal is not None:
        context.answer(Refusal(str(fatal), code=fatal.code, field=fatal.field))
        return

    warnings = warnings_of_outputs(errors)
    old_outputs = attempt.outputs
    old_warnings = attempt.warnings or {}
    has_new_output = any(
        name not in old_outputs or not is_same_value(old_outputs[name], value) for name, value in outputs.items()
    )
    has_new_warning = any(old_warnings.get(name) != text for name, text in warnings.items())
    old_ranks = attempt.output_ranks or {}
    has_new_rank = any(old_ranks.get(name, FIRST_RANK) != rank for name, _ in pairs)
    corrects_value = any(name in old_warnings and name not in warnings for name in outputs)
    if has_new_output or has_new_warning or has_new_rank or corrects_value:  # A repeated call emits no event.
        context.emit(
            ev.OutputsSet(report.attempt, outputs, warnings or None, rank=None if rank == FIRST_RANK else rank)
        )
    context.answer(None)


def checkpoint_reported(context: StepContext, report: reports.CheckpointReported) -> None:
    """Save a checkpoint. The next attempt receives the last acknowledged checkpoint (invariant S25)."""
    if not context.state.is_live(report.attempt):
        context.refuse_stale()
        return
    try:
        size = size_bytes(report.value)
    except ValueError as error:
        context.answer(Refusal(f"the checkpoint {error}", field="checkpoint"))
        return
    limit = context.state.limits.checkpoint_bytes
    if size > limit:
        message = f"the checkpoint is {size} bytes of JSON, which exceeds limits.checkpoint_bytes ({limit})"
        hint = "write large data to FFD_CHECKPOINT_DIR, and save its path"
        context.answer(Refusal(message, code="limit", field="limits.checkpoint_bytes", hint=hint))
        return
    context.emit(ev.CheckpointSaved(report.attempt, report.value))
    context.answer(None)


def inputs_read(context: StepContext, report: reports.InputsRead) -> None:
    """Record that the program read its parameters and upstream outputs through the SDK, which affects its cache key."""
    current = context.state.current(report.attempt)
    if current is None:
        context.refuse_stale()
        return
    _, _, item, _ = current
    if not item.has_inputs:  # Only the first read is recorded.
        context.emit(ev.InputsRead(report.attempt))
    context.answer(None)
