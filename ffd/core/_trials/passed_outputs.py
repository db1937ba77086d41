"""Collect the outputs that a run passes on to the runs that start after it (`run.after_outputs`).

They are copied into each waiting run, so they reach every runtime and outlive the run that produced them.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from ffd.core._workflow.expr_context import output_values
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.spec import SUBWORKFLOW_SEPARATOR

MAX_PASSED_BYTES: Final = 32 << 10  # as JSON, which must fit in an environment variable


def passed_outputs(live: LiveWorkflow) -> str:
    """Return the outputs of the successful tasks as JSON, such as `{"train":{"loss":0.2}}`, or "" if there are none.

    The file's last tasks come first. A value that no longer fits in `MAX_PASSED_BYTES` is left out.
    """
    passed: dict[str, dict[str, Any]] = {}
    left_bytes = MAX_PASSED_BYTES
    for name in reversed(live.dag.file_order):
        task = live.tasks[name]
        is_internal = SUBWORKFLOW_SEPARATOR in name or task.vertex.spec.resolves_python
        if is_internal or task.row.state != "succeeded" or len(task.items) > left_bytes:
            continue
        for output, value in output_values(live, name).items():
            size = len(msgspec.json.encode({name: {output: value}}))
            if size <= left_bytes:
                passed.setdefault(name, {})[output] = value
                left_bytes -= size
    return msgspec.json.encode(passed).decode() if passed else ""
