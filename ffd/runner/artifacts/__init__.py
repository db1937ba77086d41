"""Store a task's artifacts, or register them where the task wrote them (`in_place`).

Start with `store`, which runs after a success, and `failure_store`. For a gang, continue with `gang_exchange`.
`leftovers` and `earlier_runs` notice other attempts' files at the path of either kind of artifact.
"""

from __future__ import annotations

import os

ARTIFACT = "FFD_ARTIFACT_"  # starts the variable with an artifact's path


def expand_path(parts: list[str], env: dict[str, str]) -> str:
    """Join a path that is split at its variables, as in `["", "HOME", "/m"]`. Raise KeyError if one has no value."""
    for variable in parts[1::2]:
        if not env.get(variable):
            raise KeyError(variable)
    return "".join(env[part] if index % 2 else part for index, part in enumerate(parts))


def locate(parts: list[str], env: dict[str, str]) -> str:
    """Return the URI or absolute path of an artifact that is not stored. It may use Bash's $HOSTNAME and $UID."""
    path = expand_path(parts, {"HOSTNAME": os.uname().nodename, "UID": str(os.getuid())} | env)
    return path if "://" in path else os.path.join(env["PWD"], path.removeprefix("./").rstrip("/") or path)
