"""Control: what users ask of a workflow that exists: cancel, suspend, resume, retry from failure, priority.

Called by `core.step`, one function per command. Every one answers Done or a Refusal that changed nothing.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from ffd.core.commands import AnyCommand, Approve, Cancel, Done, Resume, Retry, SetPriority, Suspend
from ffd.core.events import (
    KeyRemembered,
    PriorityChanged,
    TaskApproved,
    TaskEnded,
    WorkflowDoomed,
    WorkflowReopened,
    WorkflowResumed,
    WorkflowSuspended,
)
from ffd.core.handlers.approval import refuse
from ffd.core.handlers.preconditions import key_scope, refuse_by_tenant, refuse_if_full, refuse_reuse
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import Cause
from ffd.core.state.apply import State
from ffd.core.state.reload import load_ended
from ffd.core.workflow.live import WRONG, LiveWorkflow
from ffd.core.workflow.retry_plan import discarded_results_error, not_ended, plan_retry
from ffd.core.workflow.spec_diff import diff_spec
from ffd.errors import Refusal, Unavailable


def cancel(work: StepContext, command: Cancel) -> None:
    """Final (S16). Again with `now` on a cancelled, still finishing workflow skips its finally tasks; again on one that
    was suspended since lets them go on."""
    live = _open(work, command, command.workflow)
    if live is None:
        return
    row = live.row
    if row.verdict != "cancelled" or row.state == "suspended" or (command.now and not row.skip_finally):
        cause = Cause("cancelled", f"cancelled by {command.by or 'an unnamed user'}")
        skip_finally = command.now or row.skip_finally
        work.emit(WorkflowDoomed(command.workflow, "cancelled", skip_finally, cause, command.by))
    _done(work, command, live)


def suspend(work: StepContext, command: Suspend) -> None:
    live = _open(work, command, command.workflow)
    if live is None:
        return
    if live.row.state != "suspended":
        work.emit(WorkflowSuspended(command.workflow, command.by, stops_clocks=True))
    _done(work, command, live)


def resume(work: StepContext, command: Resume) -> None:
    live = _open(work, command, command.workflow)
    if live is None:
        return
    if live.row.state == "suspended":
        is_noted = len(live.row.suspensions) % 2 == 1  # else it was suspended by a release that let clocks run on
        work.emit(WorkflowResumed(command.workflow, command.by, restarts_clocks=not is_noted))
    _done(work, command, live)


def set_priority(work: StepContext, command: SetPriority) -> None:
    if not 0 <= command.priority <= 1000:
        work.answer(Refusal(f"priority is {command.priority}, expected 0 to 1000", field="priority"))
        return
    live = _open(work, command, command.workflow)
    if live is None:
        return
    if live.row.priority != command.priority:
        work.emit(PriorityChanged(command.workflow, command.priority, command.by))
    _done(work, command, live)


def approve(work: StepContext, command: Approve) -> None:
    """Of a task that waits for it; saying the same again changes nothing."""
    live = _open(work, command, command.workflow)
    if live is None:
        return
    refusal = refuse(live, command)
    if refusal is not None:
        work.answer(refusal)
        return
    if live.tasks[command.task].row.state == "unapproved":
        by = command.by or "an unnamed user"
        if command.reject:
            cause = Cause("rejected", f"rejected by {by}" + (f": {command.reason}" if command.reason else ""))
            work.emit(TaskEnded(live.row.id, command.task, "failed", cause))
        else:
            work.emit(TaskApproved(live.row.id, command.task, by, command.reason))
    _done(work, command, live)


def retry(work: StepContext, command: Retry) -> None:
    """A new round of an ended workflow: what went wrong and all behind it runs again, as new attempts (`again`)."""
    state = work.state
    if _answered_before(work, command, command.workflow):
        return
    if command.workflow in state.workflows:
        work.answer(not_ended(state.workflows[command.workflow].row))
        return
    loaded = _loaded(command, state)
    if loaded is None:
        work.answer(Unavailable(f"workflow {command.workflow} has ended this very moment", hint="ask again"))
        return
    if command.workflow not in loaded.workflows:
        work.answer(Refusal(f"no workflow {command.workflow}", code="not_found"))
        return
    row = loaded.workflows[command.workflow].row
    full = refuse_if_full(state, loaded.item_count) or refuse_by_tenant(state, row.project)
    if full is not None:
        work.answer(full)
        return
    live = state.take_over(row.id, loaded)
    try:
        mended = diff_spec(live, command.mended, command.given) if command.mended else None
        again = plan_retry(live, mended)
        if again.lost and not command.may_lose:
            raise discarded_results_error(row, again.lost)
    except Refusal as refusal:
        state.let_go(row.id)
        work.answer(refusal)
        return
    waiting = tuple(name for name in again.waiting if name in live.tasks)
    tasks = (mended.dag if mended else live.dag).tasks
    asks = tuple(name for name, _ in again.partly if tasks[name].approve)
    partly = [found for found in again.partly if found[0] not in asks]
    items, later = _first_items(live, partly, state.limits.portion_count)
    event = WorkflowReopened(
        row.id,
        row.round + 1,
        waiting,
        items,
        command.by,
        forgets=True,
        later=later,
        notes_round=True,
        file_digests=command.file_digests,
        asks=asks,
    )
    if mended is not None:
        event = replace(event, mended=msgspec.msgpack.encode(command.mended), params=mended.params)
    work.emit(event)
    _done(work, command, live)


def _loaded(command: Retry, state: State) -> State | None:
    """The ended workflow. None: it was still live when the shell looked, or a step that failed has taken it over."""
    rows = command.rows
    if isinstance(rows, State):
        return rows if rows.workflows else None
    return rows and load_ended(replace(rows, items=dict(rows.items)), state.limits)


def _first_items(
    live: LiveWorkflow, partly: Sequence[tuple[str, int]], room: int
) -> tuple[tuple[tuple[str, int], ...], tuple[str, ...]]:
    """What can be ready again at once, as (task, item); and the tasks for which there is no room in this step."""
    items: list[tuple[str, int]] = []
    later: list[str] = []
    for name, _ in partly:
        found = live.tasks[name].items
        if len(found) > room:
            later.append(name)
        else:
            room -= len(found)
            items.extend((name, number) for number, item in enumerate(found) if item.state in WRONG)
    return tuple(items), tuple(later)


def _open(work: StepContext, command: AnyCommand, workflow: int) -> LiveWorkflow | None:
    """The live workflow a command speaks of; None when it has been answered already (repeated key, unknown, ended)."""
    if _answered_before(work, command, workflow):
        return None
    live = work.state.workflows.get(workflow)
    if live is None:
        work.answer(Refusal("the workflow has ended", code="conflict", hint="`ffd get` shows how it ended"))
    return live


def _answered_before(work: StepContext, command: AnyCommand, workflow: int) -> bool:
    scope = key_scope(command)
    if scope not in work.state.keys:
        return False
    live = work.state.workflows.get(workflow)
    again = Done(workflow, live.row.handle if live else "", live.row.state if live else "", duplicate=True)
    work.answer(refuse_reuse(work.state, command, scope) or again)
    return True


def _done(work: StepContext, command: AnyCommand, live: LiveWorkflow) -> None:
    scope = key_scope(command)
    if scope:
        work.emit(KeyRemembered(scope, command.payload_digest, live.row.id))
    work.answer(Done(live.row.id, live.row.handle, live.row.state))
