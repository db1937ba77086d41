"""Select the items of a fan-out that `tasks.T.succeeded` covers, so that a sweep survives its bad trials.

Suppose that `trial` declares the output `loss` and has ended like this:

    item   lr     state      loss
    0      0.1    succeeded  0.4
    1      1.0    failed
    2      10.0   succeeded         (NaN, which is discarded)
    3      0.01   succeeded  0.2

`tasks.trial.succeeded.index` is then [0, 3], `.outputs.loss` is [0.4, 0.2] and `.matrix.lr` is [0.1, 0.01]. All of
these lists cover the same items, so a position found in one of them, e.g. with `argmin`, is valid in the others.
"""

import re
from typing import Any

from ffd.core.spec import SUBWORKFLOW_SEPARATOR
from ffd.core.workflow.checkpoints.ranking import hidden_items
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.core.workflow.outcomes import BLOCKING_OUTCOMES


def succeeded_items(live: LiveWorkflow, name: str) -> dict[int, dict[str, Any]]:
    """Return {item index: outputs} for the task `name`, in index order.

    An item is included only if it succeeded and has all declared outputs. For a sub-workflow, each copy is one item.
    Outputs that a sub-workflow defines as expressions are not checked here, so the caller must check them.
    """
    task = live.tasks[name]
    spec = task.vertex.spec
    if spec.is_workflow:
        candidates = _succeeded_copies(live, name)
    else:
        candidates = {index: item.outputs or {} for index, item in enumerate(task.items) if item.state == "succeeded"}
        for index in hidden_items(live, task):
            candidates.pop(index, None)
    declared = {output.partition(".")[0] for output in spec.outputs if output not in spec.result_types}
    return {index: outputs for index, outputs in candidates.items() if declared <= outputs.keys()}


def _succeeded_copies(live: LiveWorkflow, name: str) -> dict[int, dict[str, Any]]:
    """Return the outputs of each copy of a sub-workflow that ran without failing, keyed by index."""
    pattern = re.compile(rf"{name}_(\d+){SUBWORKFLOW_SEPARATOR}")
    copies: dict[int, list[LiveTask]] = {}
    for inner in live.dag.file_order[: live.dag.position(name)]:
        if match := pattern.match(inner):
            copies.setdefault(int(match[1]), []).append(live.tasks[inner])
    return {
        index: {output: value for task in tasks for output, value in _declared_outputs(task).items()}
        for index, tasks in sorted(copies.items())
        if any(task.outcome == "succeeded" for task in tasks)
        and not any(task.outcome in BLOCKING_OUTCOMES for task in tasks)
    }


def _declared_outputs(task: LiveTask) -> dict[str, Any]:
    """Return the declared outputs that all items of a successful task have set. A fan-out's outputs are lists."""
    spec = task.vertex.spec
    if task.row.state != "succeeded" or spec.is_workflow:
        return {}
    items = [item.outputs or {} for item in task.items if item.state != "skipped"]
    return {
        output: [item[output] for item in items] if spec.is_fanout else items[0][output]
        for output in spec.outputs
        if all(output in item for item in items)
    }
