"""Precompute the DAG and tasks of a large workflow, so that submitting it does not stall the state machine.

The daemon does this work in a thread and passes the result in `commands.Submit`. If a submission has no precomputed
data, the state machine builds the same objects itself.
"""

from ffd.core.spec import Spec
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveTask, new_tasks
from ffd.core.workflow.spec_rows import compact_row


class PrebuiltWorkflow:
    """The precomputed data for one workflow submission.

    Attributes:
        row: The spec as it is stored.
        tasks: The initial task objects. They are mutable, so only one workflow may use them.
    """

    __slots__ = ("dag", "row", "tasks")

    def __init__(self, spec: Spec, row: bytes) -> None:
        self.dag = Dag(spec)
        self.dag.requests()
        self.dag.critical_paths()
        self.row = compact_row(row)
        self.tasks: dict[str, LiveTask] = new_tasks(self.dag)
