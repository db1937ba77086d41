"""Recognize a file that was written for Kubernetes or SkyPilot, so that it gets one error instead of many."""

from collections.abc import Sequence
from typing import Any, Final

from ffd.compiler.diagnostics import Fault
from ffd.core.text import clean, some

CODE: Final = "foreign_file"
HINT: Final = "to port it, see `ffd docs from-kubernetes`"
KINDS_SHOWN: Final = 5
KIND_CHARS: Final = 63
# The API groups whose kinds, such as `Workflow` and `Job`, do not say which tool they belong to.
_TOOLS: Final = {"argoproj.io": "Argo", "batch.volcano.sh": "Volcano"}
_SKYPILOT_FIELDS: Final = ("num_nodes", "setup", "envs", "file_mounts")
_SKYPILOT_RESOURCES: Final = ("accelerators", "infra", "cloud", "image_id", "use_spot", "any_of", "ordered")


def foreign_file_error(documents: Sequence[Any]) -> Fault | None:
    """Return the error for a file of another tool, given its parsed YAML documents, or None for any other file.

    A file with `tasks` at the top level is meant for ffd, whatever else it has.
    """
    maps = [each for document in documents for each in _maps_in(document)]
    if any("tasks" in each for each in maps):
        return None
    if kinds := [kind for each in maps for kind in _kubernetes_kinds(each)]:
        description = f"a Kubernetes manifest ({some(kinds, KINDS_SHOWN)})"
    elif any(map(_is_skypilot_task, maps)):
        description = "a SkyPilot task"
    else:
        return None
    return Fault(f"this is {description}, not an ffd workflow", line=1, column=1, hint=HINT, code=CODE)


def _maps_in(value: Any) -> list[dict[str, Any]]:
    """Return the value itself if it is a map, or the maps among its elements if it is a list."""
    elements = value if isinstance(value, list) else [value]
    return [each for each in elements if isinstance(each, dict)]


def _kubernetes_kinds(manifest: dict[str, Any]) -> list[str]:
    """Return the kind of a Kubernetes object. For a list of objects, as `kubectl get` prints, return their kinds."""
    kind = _kind_of(manifest)
    if not kind:
        return []
    items = _maps_in(manifest.get("items")) if kind.endswith("List") else []
    return list(filter(None, map(_kind_of, items))) or [kind]


def _kind_of(manifest: dict[str, Any]) -> str:
    version, kind = manifest.get("apiVersion"), manifest.get("kind")
    if not isinstance(version, str) or not isinstance(kind, str):
        return ""
    tool = _TOOLS.get(version.partition("/")[0], "")
    return f"{tool} {clean(kind[:KIND_CHARS])}".strip()


def _is_skypilot_task(task: dict[str, Any]) -> bool:
    """Return whether a map has a script beside a field that SkyPilot has and an ffd task does not."""
    if "run" not in task and "setup" not in task:
        return False
    resources = task.get("resources")
    if isinstance(resources, dict) and any(field in resources for field in _SKYPILOT_RESOURCES):
        return True
    return any(field in task for field in _SKYPILOT_FIELDS)
