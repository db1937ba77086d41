"""Tell workers from trials. Each trial of a sweep should see all values, but the items of a task share one queue.

foreach: range(4)                          workers
matrix: {worker: [1, 2], model: [a]}       workers
matrix: {model: [a, b, c]}                 trials
matrix: {worker: [0, 1], seed: [0, 1]}     trials
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from ffd.core._workflow.expr_context import foreach_values
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.spec import Task

SHARED_QUEUE: Final = "work_queue.shared"  # the key in an attempt's warnings
SHARED_QUEUE_WARNING: Final = (
    "the items differ in more than a worker's number, but share one work queue, so each gets only some of the values; "
    "if each needs all of them, use a plain loop"
)
_NUMBER: Final = re.compile(r"[0-9]{1,9}")


def has_differing_items(live: LiveWorkflow, spec: Task) -> bool:
    """Return whether a task's items differ in more than one variable, or in one that does not just count them."""
    variables: list[Sequence[Any]] = []
    for values in (foreach_values(live, spec) or (), *spec.matrix.values()):
        if values and all(isinstance(value, dict) and value.keys() == values[0].keys() for value in values):
            variables += [[value[key] for value in values] for key in values[0]]
        else:
            variables.append(values)
    varying = [column for column in variables if any(value != column[0] for value in column)]
    return len(varying) > 1 or not all(map(_are_consecutive, varying))


def _are_consecutive(values: Sequence[Any]) -> bool:
    if not all(_NUMBER.fullmatch(str(value)) for value in values):
        return False
    numbers = sorted([int(value) for value in values])
    return numbers == list(range(numbers[0], numbers[0] + len(numbers)))
