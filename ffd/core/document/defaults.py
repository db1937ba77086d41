"""Merge `defaults` into each task before the tasks are validated.

Maps are merged recursively, while lists and scalars are replaced. A shorthand is expanded before it is merged with a
map, so `retry: 3` is treated as `retry: {max: 3}`.
"""

from __future__ import annotations

from typing import Any

from ffd.core.document.scalars import InvalidScalar, gpus

_SHORT_FORMS = {"retry": "max", "gang": "replicas", "timeout": "run", "topology": "level"}
_PACKAGE_FIELDS = ("requirements", "project", "extras")
_ACTIONS = ("run", "command", "call")
_ACTION_FIELDS = (*_ACTIONS, "args", "with")


def with_defaults(defaults: dict[str, Any], task: Any) -> Any:
    """Return the task with the workflow's defaults applied.

    If the task defines what to run, it ignores the defaults for `run`, `command`, `call`, `args` and `with`. A task
    that includes a sub-workflow (`use`) ignores all defaults, because the sub-workflow has its own.
    """
    if not isinstance(task, dict) or "use" in task:
        return task
    if any(field in task for field in _ACTIONS):
        defaults = {key: value for key, value in defaults.items() if key not in _ACTION_FIELDS}
    return _merge(defaults, task)


def _merge(defaults: dict[str, Any], overrides: dict[str, Any]) -> dict[str, Any]:
    merged = dict(defaults)
    for key, value in overrides.items():
        inherited = defaults.get(key)
        if key in _SHORT_FORMS and (isinstance(inherited, dict) or isinstance(value, dict)):
            inherited, value = _expand_shorthand(key, inherited), _expand_shorthand(key, value)
        if key == "cache" and value is True and isinstance(inherited, dict):
            value = inherited  # `cache: true` keeps the default cache settings.
        if key == "python" and isinstance(inherited, dict) and _names_packages(value):
            inherited = {name: child for name, child in inherited.items() if name not in _PACKAGE_FIELDS}
        if key == "resources":
            inherited, value = _split_gpus(inherited), _split_gpus(value)
            inherited = _without_conflicts(inherited, value)
        merged[key] = _merge(inherited, value) if isinstance(inherited, dict) and isinstance(value, dict) else value
    return merged


def _names_packages(python: Any) -> bool:
    """Return whether a task's `python` field has its own source of packages, which replaces the default one."""
    return isinstance(python, dict) and ("requirements" in python or "project" in python)


def _without_conflicts(inherited: Any, overrides: Any) -> Any:
    """Remove default GPU settings that conflict with the task's own resources.

    A task that sets `mig` does not inherit `gpus`, and vice versa. A task with `gpus: 0` also does not inherit
    `gpu_type` or `gpu_memory`.
    """
    if not isinstance(inherited, dict) or not isinstance(overrides, dict):
        return inherited
    dropped: tuple[str, ...] = ()
    if "mig" in overrides:
        dropped = ("gpus",)
    elif "gpus" in overrides:
        dropped = ("mig",) if overrides["gpus"] else ("mig", "gpu_type", "gpu_memory")
    return {key: value for key, value in inherited.items() if key not in dropped}


def _expand_shorthand(key: str, value: Any) -> Any:
    if value is None or isinstance(value, dict):
        return value
    return {_SHORT_FORMS[key]: value}


def _split_gpus(resources: Any) -> Any:
    """Split `gpus: H100:8` into `gpus: 8` and `gpu_type: H100`, so that a task can override either part."""
    if not isinstance(resources, dict) or not isinstance(resources.get("gpus"), str) or "gpu_type" in resources:
        return resources
    try:
        count, model = gpus(resources["gpus"])
    except InvalidScalar:
        return resources
    return {**resources, "gpus": count, **({"gpu_type": model} if model else {})}
