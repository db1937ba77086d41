"""Render a compiled workflow as human-readable YAML. Its input comes from `views.readable.readable`.

A compiled task stores some fields, such as `inherit_env`, as entries of its `env` (see `core.packed_env`).
"""

from typing import Any

from ffd.display import terminal
from ffd.views.readable import readable as readable

_TASK_SECTIONS = ("tasks", "finally_tasks")


def to_text(workflow: dict[str, Any]) -> str:
    """Render the result of `readable` as text, with every field of a task under its own name.

    Scripts get the result of `readable` itself, in which some fields remain entries of `env`.
    """
    sections = {name: list(map(_with_settings, workflow[name])) for name in _TASK_SECTIONS if name in workflow}
    return to_yaml({**workflow, **sections})


def _with_settings(task: dict[str, Any]) -> dict[str, Any]:
    """Return a task or gang role with fields in place of the packed entries that `readable` leaves in `env`."""
    from ffd.core.packed_env import (
        image_id,
        inherits_env,
        not_confidential,
        sets_inherit_env,
        shell_settings,
        without_entries,
    )

    env = task.get("env", {})
    shown = {**task, "env": without_entries(env, "inherit_env", "not_confidential", "image_id", "shell")}
    if not shown["env"]:
        del shown["env"]
    if sets_inherit_env(env):
        shown["inherit_env"] = inherits_env(env)
    if "secrets" in task:
        shown["secrets"] = dict(task["secrets"])
        for variable in task["secrets"].keys() & not_confidential(env):
            shown["secrets"][variable] = {"name": task["secrets"][variable], "confidential": False}
    if (identity := image_id(env)) is not None:
        shown["image_id"] = identity
    if (settings := shell_settings(env)) is not None:
        shown["shell"] = settings
    if "roles" in task:
        shown["roles"] = {name: _with_settings(role) for name, role in task["roles"].items()}
    return shown


def to_yaml(value: Any) -> str:
    """Serialize plain data as block-style YAML, preserving key order and using literal blocks for multiline strings."""
    import yaml

    class Dumper(yaml.SafeDumper):
        """A private copy of `yaml.SafeDumper`, so that our string formatting does not affect other YAML output."""

    def represent_string(dumper: yaml.SafeDumper, value: str) -> yaml.ScalarNode:
        return dumper.represent_scalar("tag:yaml.org,2002:str", value, style="|" if "\n" in value else None)

    Dumper.add_representer(str, represent_string)
    dumped: str = yaml.dump(value, Dumper=Dumper, sort_keys=False, allow_unicode=True, width=120)
    if not terminal.is_safe(dumped):
        dumped = yaml.dump(value, Dumper=Dumper, sort_keys=False, allow_unicode=False, width=120)
    return dumped
