"""Approval: who may let a task start that waits for a person (`approve`), and when there is something to decide.

    waiting ──► its needs are settled, `when` is true ──► unapproved ──► approved: it opens
                                                                    └──► rejected: it fails, with that cause

Called by `control`. Never here: what follows from it (`finish`).
"""

from __future__ import annotations

from ffd.core.commands import Approve
from ffd.core.event_text import any_of
from ffd.core.handlers.preconditions import no_task
from ffd.core.text import duration_text
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.errors import Refusal


def refuse(live: LiveWorkflow, command: Approve) -> Refusal | None:
    """Why this command changes nothing, and is wrong to be sent. None also when it says again what was decided."""
    name = command.task
    if not name:
        asked = [name for name, task in live.tasks.items() if task.row.state == "unapproved"]
        hint = f"name one: {', '.join(f'{live.handle}/{name}' for name in asked[:10])}" if asked else "none waits"
        return Refusal("an approval is for one task", field="task", hint=hint)
    if name not in live.tasks:
        return no_task(live.handle, name, live.dag.names)
    task = live.tasks[name]
    approvers = task.vertex.spec.approve
    if not approvers:
        return Refusal(f"{live.handle}/{name} needs no approval", code="conflict", field="task")
    if not may_approve(approvers, command):
        return Refusal(
            f"{command.by or 'an unnamed user'} may not approve {live.handle}/{name}",
            code="forbidden",
            hint=f"{any_of(approvers)} may, and administrators",
        )
    return _refuse_by_state(live, task, command)


def too_late(live: LiveWorkflow, command: Approve, now_ms: int) -> Refusal:
    """Of a workflow that has ended: what was decided, by whom and when."""
    task = live.tasks.get(command.task)
    if task is not None and task.row.approval is not None:
        given = task.row.approval
        reason = f" ({given.reason})" if given.reason else ""
        told = f"{given.by} approved {live.handle}/{command.task} {_ago(now_ms - given.at_ms)}{reason}"
    elif task is not None and task.row.cause is not None and task.row.cause.kind == "rejected":
        told = f"{live.handle}/{command.task} was {task.row.cause.message}, {_ago(now_ms - task.row.ended_at_ms)}"
    else:
        return refuse(live, command) or Refusal(f"{live.handle} has ended", code="conflict")
    return Refusal(f"{told}; the workflow has ended", code="conflict", hint=f"`ffd get {live.handle}` shows how")


def _ago(ms: int) -> str:
    ms = max(ms, 1_000)
    return f"{duration_text(ms - ms % (60_000 if ms >= 3_600_000 else 1_000))} ago"


def may_approve(approvers: tuple[str, ...], command: Approve) -> bool:
    own = (f"user:{command.by}", *(f"group:{group}" for group in command.groups))
    return command.is_admin or not set(own).isdisjoint(approvers)


def _refuse_by_state(live: LiveWorkflow, task: LiveTask, command: Approve) -> Refusal | None:
    row, who = task.row, f"{live.handle}/{command.task}"
    if row.approval is not None:
        if not command.reject:
            return None
        hint = f"`ffd cancel {live.handle}` stops the workflow"
        return Refusal(f"{row.approval.by} has approved {who} already", code="conflict", hint=hint)
    if row.state == "unapproved":
        if not live.is_doomed(command.task):
            return None
        return Refusal(f"{live.handle} is being stopped: {who} will not start", code="conflict")
    if row.cause is not None and row.cause.kind == "rejected":
        if command.reject:
            return None
        hint = f"once {live.handle} has ended, `ffd retry {live.handle}` asks again"
        return Refusal(f"{who} was {row.cause.message}", code="conflict", hint=hint)
    if row.state == "waiting":
        hint = f"`ffd why {who}` shows what comes before it"
        return Refusal(f"{who} does not wait for an approval yet", code="conflict", hint=hint)
    ended = f"was {row.state}" if row.state in ("skipped", "cancelled") else f"has {row.state}"
    return Refusal(f"{who} {ended}: there is nothing to approve", code="conflict")
