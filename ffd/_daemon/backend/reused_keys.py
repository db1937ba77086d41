"""Explain the outcome of the first submission when an idempotency key is used again.

The core remembers only a digest and a workflow ID for each key. The details come from the first workflow, which may
have ended or been deleted since.
"""

from __future__ import annotations

from ffd._daemon.queries.reads import Reads
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.commands import Submit
from ffd.errors import Refusal

DELETED = "a workflow that has finished and has been deleted by the retention policy"
DELETED_WARNING = f"this idempotency key was already used for {DELETED}; nothing was submitted"
_CONFLICT = "this idempotency key was already used for a different request"
_HINT = "nothing was submitted; use a new idempotency key only if you want a second workflow"


async def conflict_error(reads: Reads, first: int, command: Submit) -> Refusal:
    """Build the error for a submission that differs from the one that created the workflow `first` with its key."""
    try:
        detail = await reads.read(first, lambda state: _describe(state.workflows[first], command))
    except Refusal as refusal:
        if refusal.code != "not_found":
            raise
        detail = DELETED
    return Refusal(f"{_CONFLICT}, which started {detail}", code="conflict", field="key", hint=_HINT)


def _describe(first: LiveWorkflow, command: Submit) -> str:
    row, spec = first.row, command.spec
    priority = spec.priority if command.priority is None else command.priority
    params = [name for name, value in command.params.items() if row.params.get(name, value) != value]
    differs = {
        "the workflow definition": row.spec != command.spec_digest,
        "the directory that it is submitted from": row.base_dir != command.base_dir,
        f"the value of {', '.join(params[:10])}": bool(params) and not row.mended,  # a retry can change params
        "the code snapshot": row.code != command.code and not row.mended,
        "the priority": row.priority != priority,
        "the labels": row.labels != {**spec.labels, **command.labels},
        "the use of the cache": row.no_cache != command.no_cache,
    }
    parts = " and ".join(part for part, is_different in differs.items() if is_different)
    return f"{row.handle}; this request differs in {parts or 'the text of its files or options'}"
