"""Collect a workflow's outputs for `ffd ls --outputs`, within limits that keep a list of many workflows small."""

from itertools import accumulate
from typing import Any

import msgspec

from ffd.core.trials.best_trial import best_trial
from ffd.core.workflow.expr_context import output_values
from ffd.core.workflow.live import LiveWorkflow

MAX_LISTED_OUTPUTS = 100  # per workflow
MAX_LISTED_OUTPUT_BYTES = 1_024  # per value, as JSON


def listed_outputs(live: LiveWorkflow) -> tuple[dict[str, Any], int]:
    """Return the outputs of the successful tasks, keyed by `TASK.OUTPUT`, and the number of omitted outputs.

    If an `ffd-minimize` or `ffd-maximize` label names an output, `TASK.OUTPUT.best` holds its best value so far.
    `listed_metrics` has the other numbers of a sweep.
    """
    outputs: dict[str, Any] = {}
    if best := best_trial(live):
        outputs[f"{best.task}.{best.output}.best"] = best.value
    omitted_count = 0
    for name in live.dag.file_order:
        task = live.tasks[name]
        if task.row.state != "succeeded" or live.dag.tasks[name].is_workflow:  # its own tasks have the outputs
            continue
        if len(task.items) > MAX_LISTED_OUTPUT_BYTES:  # no list with one value per item can fit
            omitted_count += len(task.items[0].outputs or ())
            continue
        for output, value in output_values(live, name).items():
            if len(outputs) < MAX_LISTED_OUTPUTS and _is_small(value):
                outputs[f"{name}.{output}"] = value
            else:
                omitted_count += 1
    return outputs, omitted_count


def _is_small(value: Any) -> bool:
    """Return whether a value is small enough to list, without encoding all the large values of a fan-out."""
    if isinstance(value, list):
        sizes = accumulate(len(msgspec.json.encode(part)) for part in value)
        if any(size > MAX_LISTED_OUTPUT_BYTES for size in sizes):
            return False
    return len(msgspec.json.encode(value)) <= MAX_LISTED_OUTPUT_BYTES
