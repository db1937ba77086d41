"""Cancel one item of a running workflow, such as a bad trial of a sweep.

The item fails with the cause `item-cancelled` and is not retried automatically. The other items of its task continue,
even with `fail_fast`. Once they have ended, the task fails like any task with a failed item.
"""

from __future__ import annotations

from ffd.core._handlers.control import respond_done, target_workflow
from ffd.core._handlers.preconditions import no_task
from ffd.core._handlers.step_context import StepContext
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.commands import CancelItem
from ffd.core.events import AttemptStopping, ItemEnded
from ffd.core.model import CANCELLATION_CAUSES, TERMINAL, AttemptId, Cause
from ffd.errors import Refusal

# An attempt that is stopping for one of these causes is not retried anyway.
FINAL_CAUSES = CANCELLATION_CAUSES | {"item-cancelled", "leader-done"}


def cancel_item(work: StepContext, command: CancelItem) -> None:
    """Fail an item, and stop its attempt if it has one. Cancelling the item again has no effect."""
    live = target_workflow(work, command, command.workflow)
    if live is None:
        return
    refusal = _cancel_error(live, command)
    if refusal is not None:
        work.answer(refusal)
        return
    task = live.tasks[command.task]
    number = max(command.item, 0)  # A negative index means that the user named only the task.
    item = task.items[number]
    attempt = AttemptId(live.row.id, command.task, number, item.number)
    cause = Cause("item-cancelled", f"cancelled by {command.by or 'an unnamed user'}")
    if item.state in ("ready", "backoff"):
        work.emit(ItemEnded(attempt, "failed", cause))
    elif item.live is not None:
        stop_cause = item.live.stop_cause
        if stop_cause is None:
            work.emit(AttemptStopping(attempt, cause, work.stop_grace_ms(task.vertex.spec)))
        elif stop_cause.kind not in FINAL_CAUSES:  # Replace the cause, so that the item is not retried.
            work.emit(AttemptStopping(attempt, cause, item.live.stop_grace_ms))
    respond_done(work, command, live)


def _cancel_error(live: LiveWorkflow, command: CancelItem) -> Refusal | None:
    """Return an error if the command does not name exactly one item that can be cancelled, or else None."""
    if command.task not in live.tasks:
        return no_task(live.handle, command.task, live.dag.names)
    task = live.tasks[command.task]
    ref = f"{live.handle}/{command.task}"
    if task.vertex.spec.is_workflow:
        hint = f"cancel one of its tasks, which `ffd get {live.handle}` lists"
        return Refusal(f"{ref} is a sub-workflow", field="task", hint=hint)
    if command.item < 0 and task.vertex.spec.is_fanout:
        return Refusal(f"{ref} is a fan-out", field="item", hint=f"specify one item, e.g. '{ref}[0]'")
    if task.row.state == "unapproved":
        hint = f"reject it with `ffd approve {ref} --reject`, or cancel the workflow with `ffd cancel {live.handle}`"
        return Refusal(f"{ref} is waiting for approval", code="conflict", hint=hint)
    if task.row.state == "waiting":
        hint = f"wait until it is ready to run, or cancel the whole workflow with `ffd cancel {live.handle}`"
        return Refusal(f"{ref} is not ready to run yet", code="conflict", hint=hint)
    if not task.items:
        return Refusal(f"{ref} has already ended", code="conflict")
    if command.item >= len(task.items):
        return Refusal(f"{ref} has no item {command.item}", code="not_found", field="item")
    item = task.items[max(command.item, 0)]
    if command.item >= 0:
        ref += f"[{command.item}]"
    if task.awaits_retry(item):
        return Refusal(f"{ref} is being requeued by a retry", code="conflict", hint="try again in a moment")
    if item.state in TERMINAL and not (item.cause and item.cause.kind == "item-cancelled"):
        return Refusal(f"{ref} has already ended ({item.state})", code="conflict")
    return None
