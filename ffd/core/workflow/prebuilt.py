"""What takes long to make of a large document, made before the step that accepts it: in a thread, by the shell.

Travels in `commands.Submit`; `State` takes it when the workflow enters. Without one the step makes the same itself.
"""

from __future__ import annotations

from ffd.core.spec import Spec
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveTask, new_tasks


class Draft:
    """`row` is the encoded `spec`. `tasks` are for one workflow."""

    __slots__ = ("dag", "row", "tasks")

    def __init__(self, spec: Spec, row: bytes) -> None:
        self.dag = Dag(spec)
        self.dag.requests()
        self.dag.tails()
        self.row = row
        self.tasks: dict[str, LiveTask] = new_tasks(self.dag)
