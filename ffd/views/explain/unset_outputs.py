"""Explain an expression that failed because the items of an upstream task succeeded without setting an output."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from ffd.core.pages import AnswerPage
from ffd.core.text import counted
from ffd.core.workflow.live import LiveWorkflow

MAX_OUTPUTS_SHOWN = 3
MAX_METRICS_SHOWN = 20
NOT_METRICS = ("step", "total", "status")


class UnsetOutput(NamedTuple):
    """An output that some successful `items` of a task did not set. `warning` is that of the first one."""

    task: str
    name: str
    items: list[int]
    warning: str


def unset_outputs(live: LiveWorkflow, reader: str) -> list[UnsetOutput]:
    """Return the first few outputs that the dependencies of the task `reader` left unset."""
    found: list[UnsetOutput] = []
    for need in live.dag.tasks[reader].needs if reader in live.tasks else ():
        items = live.tasks[need.task].items
        for name in live.dag.tasks[need.task].outputs:
            unset = [
                n for n, item in enumerate(items) if item.state == "succeeded" and name not in (item.outputs or ())
            ]
            if unset:
                found.append(UnsetOutput(need.task, name, unset, (items[unset[0]].warnings or {}).get(name, "")))
            if len(found) == MAX_OUTPUTS_SHOWN:
                return found
    return found


def with_unset_output(answer: AnswerPage, handle: str, unset: UnsetOutput, progress: Iterable[str]) -> AnswerPage:
    """Add an unset output to an answer. `progress` has the names in the last progress report of one of its items."""
    problem = unset.warning or f"output {unset.name} was not set"
    details, actions = [f"in {counted(len(unset.items), 'successful item')} of {unset.task}, {problem}"], []
    if metrics := [name for name in progress if name not in NOT_METRICS]:
        metrics.sort(key=lambda name: re.sub("_(min|max)$", "", unset.name) not in name.lower())  # similar ones first
        outputs = {name: re.sub(r"[^a-z0-9_]", "_", name.lower()) for name in metrics[:MAX_METRICS_SHOWN]}
        names = [name if name == output else f"{name} (output {output})" for name, output in outputs.items()]
        more = f" and {len(metrics) - len(names)} more" if len(metrics) > len(names) else ""
        details.append(f"the metrics of {unset.task} are: {', '.join(names)}{more}")
        actions.append(f"rank the items without running them again: ffd items {handle}/{unset.task} --sort METRIC")
    return replace(
        answer,
        actions=tuple(dict.fromkeys((*actions, *answer.actions))),
        details=tuple(dict.fromkeys((*answer.details, *details))),
    )
