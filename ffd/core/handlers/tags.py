"""Add, move and remove tags (`ffd set lm.7 tag=prod`). A tag names one run of a workflow in its project.

A run's row has its tags, which keep it from expiring. `daemon.backend.tags` finds the run that has a tag now.

That run is `command.holder`. Both runs may have finished, so they are loaded for the change and then unloaded.
"""

from ffd.core.commands import SetTag, Tagged
from ffd.core.events import TagAdded, TagRemoved, TtlChanged, WorkflowForgotten
from ffd.core.handlers.control import remember_key
from ffd.core.handlers.expiry import load_run, load_target, refuse, unload_if_ended
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import TERMINAL, Workflow
from ffd.core.workflow.live import LiveWorkflow
from ffd.core.workflow.retention_periods import after_last_tag
from ffd.errors import Refusal

MAX_TAGS = 20  # of one run


def set_tag(context: StepContext, command: SetTag) -> None:
    """Tag a run and take the tag from the run that had it, in one step, or remove a tag."""
    live = load_target(context, command)
    if live is None:
        return
    if refusal := _refuse_change(live.row, command):
        refuse(context, live, refusal)
        return
    row = live.row
    if command.tag in row.tags and not command.remove:
        remember_key(context, command, live)
        context.answer(Tagged(row.id, row.handle, row.state))
        unload_if_ended(context, live)
        return
    previous_handle = ""
    if command.holder:
        previous = load_run(context, command.holder, command.holder_rows)
        if previous is None:
            unload_if_ended(context, live)
            return
        previous_handle = previous.handle
        _remove(context, previous, command)
        _forget_if_ended(context, previous)
    if command.remove:
        _remove(context, live, command)
    else:
        context.emit(TagAdded(row.id, command.tag, command.by, previous_handle))
    remember_key(context, command, live)
    context.answer(Tagged(row.id, row.handle, row.state, previous=previous_handle))
    _forget_if_ended(context, live)


def _refuse_change(row: Workflow, command: SetTag) -> Refusal | None:
    if command.tag in row.tags:
        return None
    if command.remove:
        hint = f"its tags are {', '.join(row.tags)}" if row.tags else ""
        return Refusal(f"{row.handle} does not have the tag {command.tag}", code="not_found", field="tag", hint=hint)
    if len(row.tags) >= MAX_TAGS:
        hint = f"remove one with `ffd set {row.handle} untag=TAG`"
        return Refusal(f"a run can have at most {MAX_TAGS} tags", code="limit", field="tag", hint=hint)
    return None


def _remove(context: StepContext, live: LiveWorkflow, command: SetTag) -> None:
    context.emit(TagRemoved(live.row.id, command.tag, command.by))
    if extension := after_last_tag(live, command, context.now_ms):
        ttl_ms, periods = extension
        context.emit(TtlChanged(live.row.id, ttl_ms, command.by, periods))


def _forget_if_ended(context: StepContext, live: LiveWorkflow) -> None:
    if live.row.state in TERMINAL:
        context.emit(WorkflowForgotten(live.row.id))
