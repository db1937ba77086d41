"""Cancel one item of a running workflow, such as a bad trial of a sweep.

The item fails with the cause `item-cancelled` and is not retried automatically. The other items of its task continue,
even with `fail_fast`. Once they have ended, the task fails like any task with a failed item.
"""

from ffd.core.commands import CancelItem
from ffd.core.events import AttemptStopping, ItemEnded
from ffd.core.handlers.control import respond_done, target_workflow
from ffd.core.handlers.preconditions import no_task
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import CANCELLATION_CAUSES, TERMINAL, AttemptId, Cause
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.errors import Refusal

# An attempt that is stopping for one of these causes is not retried anyway.
FINAL_CAUSES = CANCELLATION_CAUSES | {"item-cancelled", "leader-done"}


def cancel_item(context: StepContext, command: CancelItem) -> None:
    """Fail an item, and stop its attempt if it has one. Cancelling the item again has no effect."""
    live = target_workflow(context, command, command.workflow)
    if live is None:  # `target_workflow` has answered the command.
        return
    refusal = _cancel_error(live, command)
    if refusal is not None:
        context.answer(refusal)
        return

    task = live.tasks[command.task]
    index = max(command.item, 0)  # It is negative if the user named only the task, which then has one item.
    item = task.items[index]
    attempt_id = AttemptId(live.row.id, command.task, index, attempt=item.number)
    cause = Cause("item-cancelled", f"cancelled by {command.by or 'an unnamed user'}", reason="user")
    active_attempt = item.live
    if item.state in ("ready", "backoff"):  # The item is waiting for an attempt, so there is nothing to stop.
        context.emit(ItemEnded(attempt_id, "failed", cause))
    elif active_attempt is not None:
        stop_cause = active_attempt.stop_cause
        if stop_cause is None:
            context.emit(AttemptStopping(attempt_id, cause, context.stop_grace_ms(task.vertex.spec)))
        elif stop_cause.kind not in FINAL_CAUSES:
            # The attempt is already stopping, but might be retried. Replace the cause to prevent that.
            context.emit(AttemptStopping(attempt_id, cause, active_attempt.stop_grace_ms))
    respond_done(context, command, live)


def _cancel_error(live: LiveWorkflow, command: CancelItem) -> Refusal | None:
    """Return an error if the command does not name exactly one item that can be cancelled, or else None."""
    if command.task not in live.tasks:
        return no_task(live.handle, command.task, live.dag.names)
    task = live.tasks[command.task]
    ref = f"{live.handle}/{command.task}"
    if task.vertex.spec.is_workflow:
        hint = f"cancel one of its tasks, which `ffd get {live.handle}` lists"
        return Refusal(f"{ref} is a sub-workflow", field="task", hint=hint)
    has_index = command.item >= 0
    if task.vertex.spec.is_fanout and not has_index:
        return Refusal(f"{ref} is a fan-out", field="item", hint=f"specify one item, e.g. '{ref}[0]'")

    if task.row.state == "unapproved":
        hint = f"reject it with `ffd approve {ref} --reject`, or cancel the run with `ffd cancel {live.handle}`"
        return Refusal(f"{ref} is waiting for approval", code="conflict", hint=hint)
    if task.row.state == "waiting":
        hint = f"wait until it is ready to run, or cancel the whole run with `ffd cancel {live.handle}`"
        return Refusal(f"{ref} is not ready to run yet", code="conflict", hint=hint)
    if not task.items:  # For example, the task was skipped.
        return Refusal(f"{ref} has already ended", code="conflict")
    return _item_error(task, command.item, ref)


def _item_error(task: LiveTask, index: int, ref: str) -> Refusal | None:
    """Return an error if the task's item `index` does not exist or cannot be cancelled now, or else None.

    A negative `index` stands for the task's only item. `ref` names the task in messages, as in `sweep.1/train`.
    """
    if index >= len(task.items):
        return Refusal(f"{ref} has no item {index}", code="not_found", field="item")
    item = task.items[max(index, 0)]
    if index >= 0:
        ref += f"[{index}]"

    if task.awaits_retry(item):
        return Refusal(f"{ref} is being requeued by a retry", code="conflict", hint="try again in a moment")
    was_cancelled = item.cause is not None and item.cause.kind == "item-cancelled"
    if item.state in TERMINAL and not was_cancelled:  # Cancelling twice is not an error.
        return Refusal(f"{ref} has already ended ({item.state})", code="conflict")
    return None
