"""Collect the outputs that a run passes on to the runs that start after it (`run.after_outputs`).

They are copied into each waiting run, so they reach every runtime and outlive the run that produced them.
"""

from typing import Any, Final

import msgspec

from ffd.core.spec import SUBWORKFLOW_SEPARATOR
from ffd.core.trials.run_results import run_results
from ffd.core.workflow.expr_context import output_values
from ffd.core.workflow.live import LiveWorkflow

MAX_PASSED_BYTES: Final = 32 << 10  # as JSON, which must fit in an environment variable


def passed_outputs(live: LiveWorkflow) -> str:
    """Return a run's results and its tasks' outputs as JSON, or "" if there are none.

    An example is `{"best":0.2,"train":{"loss":0.2}}`. A result hides a task of the same name. The results come first,
    and then the file's last tasks. A value that no longer fits in `MAX_PASSED_BYTES` is left out.
    """
    passed: dict[str, Any] = run_results(live, MAX_PASSED_BYTES).values
    left_bytes = MAX_PASSED_BYTES - len(msgspec.json.encode(passed))
    for name in reversed(live.dag.file_order):
        task = live.tasks[name]
        is_internal = SUBWORKFLOW_SEPARATOR in name or task.vertex.spec.resolves_python
        if is_internal or name in live.dag.definition.run_results:
            continue
        if task.row.state != "succeeded" or len(task.items) > left_bytes:
            continue
        for output, value in output_values(live, name).items():
            size = len(msgspec.json.encode({name: {output: value}}))
            if size <= left_bytes:
                passed.setdefault(name, {})[output] = value
                left_bytes -= size
    return msgspec.json.encode(passed).decode() if passed else ""
