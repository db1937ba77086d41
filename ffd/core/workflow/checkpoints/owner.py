"""Tell whether the files in a task's `checkpoint.path` are in ffd's checkpoint directory, or in the user's own.

A task that starts over gets a new checkpoint directory from ffd, but finds its old files in a directory of the user.

    The path                                                                    Owner
    is replaced by a directory for each item (`is_per_item`)                    ffd
    is absolute or a URI, or is in the submit directory or $FFD_RUN_DIR         user
    is relative, in the private directory of `code` or `inputs`                 ffd
    is relative, without a submit directory, `volumes` or absolute `workdir`    ffd
    is any other                                                                unknown: it depends on the runtime
"""

from typing import Literal

from ffd.core.expr import ExprError
from ffd.core.packed_env import has_inputs
from ffd.core.spec import SCHEME
from ffd.core.workflow.expr_context import ExprContext
from ffd.core.workflow.live import RETRYABLE_STATES, LiveWorkflow


def checkpoint_owner(live: LiveWorkflow, name: str) -> Literal["ffd", "user", "unknown"]:
    """Return who owns the checkpoint directory of the task's first unsuccessful item, or else of its first item."""
    task = live.tasks[name]
    spec = task.vertex.spec
    if spec.checkpoint is None or not spec.checkpoint.path or spec.checkpoint.is_per_item:
        return "ffd"
    if spec.checkpoint.is_in_run_dir:
        return "user"
    if not task.items:
        return "unknown"
    number = next((number for number, item in enumerate(task.items) if item.state in RETRYABLE_STATES), 0)
    context = ExprContext(live, spec, number)
    try:
        path, workdir = context.string(spec.checkpoint.path), context.string(spec.workdir)
    except ExprError:
        return "unknown"
    is_private = bool(live.row.code) or has_inputs(spec.env)
    if path.startswith("/") or SCHEME.match(path) or (live.row.base_dir and not is_private):
        return "user"
    return "unknown" if workdir.startswith("/") or (spec.volumes and not is_private) else "ffd"
