"""Compare an updated workflow file with a finished workflow, to find the changed tasks and params for a retry.

A task keeps its results if its definition and the params that it uses are unchanged. Changes to settings such as
resources and timeouts (`EXECUTION_FIELDS`) are ignored. `retry_plan` uses the comparison to decide which tasks run
again.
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
from ffd.core.workflow.subworkflows import with_previous_run_dirs

# These fields affect only how a task is run, so changing them does not discard its results.
EXECUTION_FIELDS: Final = (
    "line", "resources", "retry", "timeouts", "max_parallel", "allow_failure", "template", "secrets", "cache",
    "approve",
)  # fmt: skip
_PARAM = re.compile(rb"\bparams\W+(\w+)")  # finds param references in an encoded task; false matches are harmless


class SpecDiff(msgspec.Struct, frozen=True):
    """The differences between a workflow and its updated workflow file."""

    dag: Dag
    params: dict[str, Any]
    changed: frozenset[str]  # new or modified tasks; for membership tests only, since the order is not deterministic
    gone: tuple[str, ...]  # tasks that the updated file removes


def diff_spec(live: LiveWorkflow, spec: Spec, given: Mapping[str, Any]) -> SpecDiff:
    """Compare a workflow with an updated `spec` and the param values in `given`.

    Raise `Refusal` if a param is missing or invalid.
    """
    old, new = live.dag, Dag(with_previous_run_dirs(spec, live.dag))
    params = _merge_params(old.spec, live.row.params, spec, given)
    changed_params = {name.encode() for name, value in params.items() if live.row.params.get(name, _MISSING) != value}
    changed = [
        name
        for name, task in new.tasks.items()
        if name not in old.tasks
        or old.vertices[name].is_final != new.vertices[name].is_final
        or _comparable(task) != _comparable(old.tasks[name])
        or (changed_params and not changed_params.isdisjoint(_PARAM.findall(msgspec.json.encode(task))))
        or (live.tasks[name].row.state == "failed" and task.allow_failure != old.tasks[name].allow_failure)
    ]
    return SpecDiff(new, params, frozenset(changed), tuple(name for name in old.names if name not in new.tasks))


_MISSING = object()


def _comparable(task: Task) -> Task:
    """Return a copy of the task for comparison, with settings such as resources and timeouts reset to defaults.

    Changing these settings (`EXECUTION_FIELDS`) does not invalidate a task's results.
    """
    return msgspec.structs.replace(task, **{name: getattr(_DEFAULT_TASK, name) for name in EXECUTION_FIELDS})


_DEFAULT_TASK = Task("plain", "run")


def _merge_params(old: Spec, previous: Mapping[str, Any], new: Spec, overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parameter values for a manual retry in which the definition `new` replaces `old`.

    Each parameter gets the first of these values that applies:

    1. Its value in `overrides`.
    2. Its value in the `previous` run, unless that was the default in `old`.
    3. Its default in `new`.
    """
    declared: dict[str, Param] = {param.name: param for param in old.params}
    kept = {
        param.name: previous[param.name]
        for param in new.params
        if param.name in previous
        and (declared[param.name].required or previous[param.name] != declared[param.name].default)
    }
    return resolve_params(new, {**kept, **overrides})
