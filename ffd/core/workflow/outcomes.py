"""Task outcomes, the dependency conditions that they satisfy, and their effect on the workflow.

| Outcome of the upstream task            | success | not-failed | failed | done | Fails the workflow |
|-----------------------------------------|---------|------------|--------|------|--------------------|
| `succeeded`                             | yes     | yes        |        | yes  |                    |
| `allowed`: failed with `allow_failure`  | yes     | yes        | yes    | yes  |                    |
| `failed`                                |         |            | yes    | yes  | yes                |
| `skipped`                               |         | yes        |        | yes  |                    |
| `blocked`: skipped because of a failure |         |            |        | yes  |                    |
| `cancelled`                             |         |            |        | yes  |                    |

Only a task's own `allow_failure` keeps its failure from failing the workflow. A task with a `failed` or `done`
dependency runs after the failure, but the workflow still fails. Such tasks and their downstream tasks run even when
`fail_fast` aborts the workflow (see `Dag.after_failure`).
"""

from __future__ import annotations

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

    The outcome equals the task's state, with two exceptions. A task that failed with `allow_failure` is `allowed`, and
    a task that was skipped because of an upstream failure is `blocked`.
    """
    if row.state == "failed" and task.allow_failure:
        return "allowed"
    return "blocked" if row.blocked else row.state
