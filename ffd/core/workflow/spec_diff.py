"""A mended document for a workflow that has ended: which of its tasks it changes, and with which params it goes on.

A task keeps what it made when it does what it did, and the params that its expressions name have the values that they
had. How it is run may change: see HOW. Called by `again`; never here: what runs again for that.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from ffd.core.document import resolve_params
from ffd.core.spec import Param, Spec, Task
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveWorkflow

# What a task may change.
HOW: Final = (
    "line", "resources", "retry", "timeouts", "max_parallel", "allow_failure", "template", "secrets", "cache",
    "approve",
)  # fmt: skip
_PARAM = re.compile(rb"\bparams\W+(\w+)")  # in an encoded task; what only looks like one does no harm


class SpecDiff(msgspec.Struct, frozen=True):
    """`changed`: tasks of `dag` that are new, or do something else. `gone`: those that the document has no more."""

    dag: Dag
    params: dict[str, Any]
    changed: frozenset[str]  # only asked, never walked
    gone: tuple[str, ...]


def diff_spec(live: LiveWorkflow, spec: Spec, given: Mapping[str, Any]) -> SpecDiff:
    """Raises Refusal when a param has no value that fits."""
    old, new = live.dag, Dag(spec)
    params = _params(old.spec, live.row.params, spec, given)
    other = {name.encode() for name, value in params.items() if live.row.params.get(name, _NONE) != value}
    changed = [
        name
        for name, task in new.tasks.items()
        if name not in old.tasks
        or old.vertices[name].is_final != new.vertices[name].is_final
        or _deed(task) != _deed(old.tasks[name])
        or (other and not other.isdisjoint(_PARAM.findall(msgspec.json.encode(task))))
        or (live.tasks[name].row.state == "failed" and task.allow_failure != old.tasks[name].allow_failure)
    ]
    return SpecDiff(new, params, frozenset(changed), tuple(name for name in old.names if name not in new.tasks))


_NONE = object()


def _deed(task: Task) -> Task:
    """What it does, without how."""
    return msgspec.structs.replace(task, **{name: getattr(_PLAIN, name) for name in HOW})


_PLAIN = Task("plain", "run")


def _params(old: Spec, had: Mapping[str, Any], new: Spec, given: Mapping[str, Any]) -> dict[str, Any]:
    """What is given now; else what was given then; else the default, which may be another one now."""
    declared: dict[str, Param] = {param.name: param for param in old.params}
    kept = {
        param.name: had[param.name]
        for param in new.params
        if param.name in had and (declared[param.name].required or had[param.name] != declared[param.name].default)
    }
    return resolve_params(new, {**kept, **given})
