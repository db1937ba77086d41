"""Fill in an output that the program did not set, from the training metric that the output's name refers to.

Depending on that name, the output gets the metric's last value, minimum or maximum.

Each replica reports the last values that it has read (`ffd.runner.curves`) when it exits, as outputs with reserved
keys. They count only when the whole attempt has succeeded, because any replica may still set the output itself:

    rank 2 exits    metrics loss=0.7 and accuracy=0.8
    rank 0 exits    metric loss=0.5
    rank 1 exits    output accuracy=0.9
    the outputs     loss=0.5, from the lowest rank like its curve, and accuracy=0.9
"""

from collections.abc import Container, Iterable, Mapping
from typing import Any, Final

from ffd.core.limits import Limits
from ffd.core.packed_env import metric_of_output
from ffd.core.spec import Task
from ffd.core.workflow.outputs import read_outputs

UNKNOWN: Final = "?"  # the value of a metric whose last point may have been skipped
MAX_VALUE_CHARS: Final = 32

MetricValues = dict[str, tuple[int, str]]  # output name -> the rank that read the value, and the value as text


def metric_outputs(task: Task) -> list[str]:
    """Return the outputs that can take a metric's value."""
    return [name for name, kind in task.outputs.items() if kind in ("float", "int")]


def split_metric_values(
    task: Task, pairs: Iterable[tuple[str, Any]], rank: int, known: MetricValues | None
) -> tuple[list[tuple[str, Any]], MetricValues]:
    """Split a replica's outputs into the program's own, and those metric values that no lower rank has reported."""
    own, values = [], {}
    for key, value in pairs:
        name = metric_of_output(key)
        if name is None:
            own.append((key, value))
        elif name in task.outputs and not (known and name in known and known[name][0] < rank):
            values[name] = rank, value if isinstance(value, str) and len(value) <= MAX_VALUE_CHARS else UNKNOWN
    return own, values


def outputs_from_metrics(
    task: Task, values: MetricValues, given: Mapping[str, Any], rejected: Container[str], limits: Limits
) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the outputs that take a metric's value, and warnings about those that cannot.

    `given` has the outputs that the program set, and `rejected` those to which it gave an invalid value.
    """
    texts = {name: text for name, (_, text) in values.items() if name not in given and name not in rejected}
    pairs = [(name, text) for name, text in texts.items() if text != UNKNOWN]
    outputs, errors = read_outputs(task, pairs, given, limits, is_text=True)
    unknown = "output {} was not set, because its metric's value is not certain; the task's log says why"
    return outputs, {
        name: str(errors[name]) if name in errors else unknown.format(name) for name in texts if name not in outputs
    }
