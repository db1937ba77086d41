"""Stop an attempt whose GPUs the daemon has measured to be idle (see `daemon.execution.idle_gpus`).

The cause is a `timeout`, so the failure is the task's own and its `retry` rules apply. A gang gets no recovery hold,
because the purpose of the stop is to free its GPUs.
"""

from ffd.core import events as ev
from ffd.core import reports
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import Cause
from ffd.core.text import duration_text


def gpus_idle(context: StepContext, report: reports.GpusIdle) -> None:
    """Stop a running attempt whose GPUs have been idle for `report.idle_ms`, and record when it last did work."""
    current = context.state.current(report.attempt)
    if current is None:
        return  # The attempt has already ended.
    live, _, item, _ = current
    if item.state != "running":
        return

    task = live.dag.tasks[report.attempt.task]
    message = f"its GPUs were idle for {duration_text(report.idle_ms)} (idle_gpus.stop_after_ms)"
    cause = Cause("timeout", message, reason="idle-gpus")
    context.emit(ev.AttemptHung(report.attempt, since_at_ms=context.now_ms - report.idle_ms))
    context.emit(ev.AttemptStopping(report.attempt, cause, context.stop_grace_ms(task)))
