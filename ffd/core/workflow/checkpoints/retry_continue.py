"""Decide whether `ffd retry --continue TASK` can run a task again from its checkpoints, even after it has succeeded.

    prepare ──► train (succeeded at step 3) ──► evaluate

With `--continue train`, every item of `train` loses its result but keeps its checkpoint directory and the value that it
saved through the SDK. It is then retried like a cancelled item, and `evaluate` starts over. If `train` might not find
its checkpoints, the retry is refused, so the task never starts from the beginning unnoticed.
"""

from ffd.core.commands import Retry
from ffd.core.text import did_you_mean
from ffd.core.workflow.checkpoints.removed_files import has_lost_files
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.core.workflow.retries.restart_review import moved_checkpoints
from ffd.core.workflow.retries.retry_plan import RetryPlan
from ffd.core.workflow.same_work import Inputs, has_same_items
from ffd.errors import Refusal


def has_run_with_checkpoints(task: LiveTask) -> bool:
    """Return whether any item, successful or not, may have saved a checkpoint since the task last started over."""
    if task.vertex.spec.checkpoint is None:
        return any(item.checkpoint is not None for item in task.items)
    return any(item.number > task.row.attempts_before for item in task.items)


def check_continued_tasks(live: LiveWorkflow, command: Retry, old: Inputs, new: Inputs) -> None:
    """Raise `Refusal` if one of `command.continue_tasks` does not exist or might not find its checkpoints.

    `old` and `new` hold the workflow's definition and params before and after the retry.
    """
    for name in command.continue_tasks:
        if name not in live.tasks:
            hint = did_you_mean(name, live.dag.names) or f"run `ffd get {live.handle}` to list its tasks"
            message = f"{live.handle} has no task {name[:80]!r}"
            raise Refusal(message, code="not_found", field="continue_tasks", hint=hint)
        if reason := obstacle(live, command, name, old, new):
            raise cannot_continue(live, name, reason)


def check_not_reset(live: LiveWorkflow, command: Retry, plan: RetryPlan) -> None:
    """Raise `Refusal` if the plan would restart one of `command.continue_tasks` from the beginning."""
    for name in command.continue_tasks:
        if name in plan.waiting:  # These tasks start over.
            rerun = plan.names()
            upstream = [need.task for need in live.dag.tasks[name].needs if need.task in rerun]
            reason = "other tasks that run again require it to start over"
            if upstream:
                reason = f"its dependency {upstream[0]} runs again"
            raise cannot_continue(live, name, reason)


def obstacle(live: LiveWorkflow, command: Retry, name: str, old: Inputs, new: Inputs) -> str:
    """Return why the task's own state or definition prevents it from continuing, or "".

    `old` and `new` hold the workflow's definition and params before and after the retry.
    """
    task = live.tasks[name]
    spec = task.vertex.spec
    if name not in new.dag.tasks:
        return "the updated workflow file removes it"
    if spec.is_workflow:
        return "it is a sub-workflow; name one of its tasks"
    for item in task.items:
        if item.origin is not None:
            return f"it reused a cached result, whose checkpoints belong to {item.origin.handle}"
    if any(has_lost_files(live, name, index, item.number) for index, item in enumerate(task.items)):
        return "`ffd rm --files` has deleted some of them"
    if not has_run_with_checkpoints(task):
        if spec.checkpoint is None:
            return "it has no `checkpoint`"
        return "it has not run"
    if not has_same_items(name, old, new):
        return "its dependencies, condition or fan-out change"
    if field := moved_checkpoints(name, old, new, has_code=bool(live.row.code)):
        return f"its `{field}` changes"
    if command.code and not live.row.code and spec.checkpoint is not None and spec.checkpoint.path:
        return "adding `code` moves it to another directory"
    return ""


def cannot_continue(live: LiveWorkflow, name: str, reason: str) -> Refusal:
    return Refusal(
        f"{live.handle}/{name} cannot continue from its checkpoints, because {reason}",
        code="conflict",
        field="continue_tasks",
        hint=f"to start it over instead, retry {live.handle}/{name} without --continue",
    )
