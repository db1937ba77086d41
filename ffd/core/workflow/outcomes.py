"""Task outcomes, the dependency conditions that they satisfy, and their effect on the workflow.

| Outcome of the upstream task            | success | not-failed | failed | done | Fails the workflow |
|-----------------------------------------|---------|------------|--------|------|--------------------|
| `succeeded`                             | yes     | yes        |        | yes  |                    |
| `allowed`: failed with `allow_failure`  | yes     | yes        | yes    | yes  |                    |
| `failed`                                |         |            | yes    | yes  | yes                |
| `skipped`                               |         | yes        |        | yes  |                    |
| `blocked`: skipped because of a failure |         |            |        | yes  |                    |
| `cancelled`                             |         |            |        | yes  |                    |

A rejected task counts as `failed` for its downstream tasks even if it has `allow_failure`. After a manual retry, it
counts as `failed` or `blocked` until it is approved, so that skipping it cannot undo the rejection.

Only a task's own `allow_failure` keeps its failure from failing the workflow. A task with a `failed` or `done`
dependency runs after the failure, but the workflow still fails. Such tasks and their downstream tasks run even when
`fail_fast` aborts the workflow (see `Dag.after_failure`).
"""

from typing import Final

from ffd.core.model import Task as Row
from ffd.core.spec import NeedOutcome, Task

SATISFYING_OUTCOMES: Final[dict[NeedOutcome, frozenset[str]]] = {  # keyed by dependency condition
    "success": frozenset({"succeeded", "allowed"}),
    "not-failed": frozenset({"succeeded", "allowed", "skipped"}),
    "failed": frozenset({"failed", "allowed"}),
    "done": frozenset({"succeeded", "allowed", "failed", "skipped", "blocked", "cancelled"}),
}
# A task that is skipped after one of these upstream outcomes has the outcome `blocked`.
BLOCKING_OUTCOMES: Final[frozenset[str]] = frozenset({"failed", "blocked", "cancelled"})


def task_outcome(task: Task, row: Row) -> str:
    """Return the task's outcome, which determines whether downstream tasks can run.

    The outcome equals the task's state, except for `allowed` and `blocked` (see the table above).
    """
    if row.state == "failed":
        return "allowed" if task.allow_failure and not is_rejected(row) else "failed"
    if row.blocked or (row.was_rejected and task.approve and row.state in ("skipped", "succeeded")):
        return "blocked"
    return row.state


def is_rejected(row: Row) -> bool:
    """Return whether the last decision about the task's approval was a rejection."""
    return row.was_rejected or (row.cause is not None and row.cause.kind == "rejected")
