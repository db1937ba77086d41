"""What the end of a task means to the tasks that need it, and what its failure means to the workflow.

| a task ended as                            | success | not-failed | failed | done | fails the workflow |
|--------------------------------------------|---------|------------|--------|------|--------------------|
| `succeeded`                                | met     | met        |        | met  |                    |
| `allowed`: failed, with `allow_failure`    | met     | met        | met    | met  |                    |
| `failed`                                   |         |            | met    | met  | yes                |
| `skipped`                                  |         | met        |        | met  |                    |
| `blocked`: skipped, a failure was behind it |         |            |        | met  |                    |
| `cancelled`                                |         |            |        | met  |                    |

Only the task itself can excuse its failure: who needs it as `failed` or `done` runs because of it, and excuses nothing.
When `fail_fast` stops a workflow, what such a need leads to still runs (`Dag.after_failure`).

Read by the graph (dag), the stages and the checks. Never here: what happens next (finish).
"""

from __future__ import annotations

from typing import Final

from ffd.core.model import Task as Row
from ffd.core.spec import NeedOutcome, Task

MEETS: Final[dict[NeedOutcome, frozenset[str]]] = {  # what a need asks for -> ends of the task that meet it
    "success": frozenset({"succeeded", "allowed"}),
    "not-failed": frozenset({"succeeded", "allowed", "skipped"}),
    "failed": frozenset({"failed", "allowed"}),
    "done": frozenset({"succeeded", "allowed", "failed", "skipped", "blocked", "cancelled"}),
}
BLOCKS: Final[frozenset[str]] = frozenset({"failed", "blocked", "cancelled"})  # a skip behind one of these is `blocked`


def end_of(task: Task, row: Row) -> str:
    """How a task ended, as those see it that need it; its state while it has not."""
    if row.state == "failed" and task.allow_failure:
        return "allowed"
    return "blocked" if row.blocked else row.state
