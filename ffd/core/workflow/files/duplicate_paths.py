"""Find the items of a task, or its copies in a sweep of sub-workflows, that have overwritten each other's artifacts.

`handlers.completion` calls `duplicate_path_error`. It compares the artifacts' paths, and their bucket URIs (`to`).
"""

from ffd.core.packed_env import artifact_destination
from ffd.core.spec import Task
from ffd.core.spec_rules.task_expressions import has_file_artifacts
from ffd.core.workflow.files.path_claims import UNIQUE_PATH_HINT
from ffd.core.workflow.files.registered_artifacts import file_artifacts, may_share, other_copies, shared_directories
from ffd.core.workflow.live import LiveTask, LiveWorkflow


def duplicate_path_error(live: LiveWorkflow, task: LiveTask) -> str:
    """Return an error if two items of `task`, or two copies of it in a sweep of sub-workflows, registered one path.

    Attempts that run at the same time are kept apart by `path_claims`. This finds those that ran one after the other.
    """
    spec = task.vertex.spec
    if spec.outputs and task.vertex.is_staged and (message := _duplicate_destination_error(live, spec)):
        return message
    if not spec.outputs or not has_file_artifacts(spec):
        return ""
    owners: dict[str, str] = {}
    shared = shared_directories(live, task) if may_share(live, task) else {}
    for name in (*other_copies(live, spec.name), spec.name):
        for number, item in enumerate(live.tasks[name].items):
            for artifact in file_artifacts(spec, item.outputs or {}):
                label = f"{name}[{number}]" if spec.is_fanout else name
                owner = owners.setdefault(artifact.path, label)
                is_resolved = artifact.path.startswith("/") and "$FFD_" not in artifact.path  # not in a simulation
                if owner != label and name == spec.name and is_resolved and artifact.path not in shared:
                    return f"{owner} and {label} both wrote the artifact {artifact.path}; {UNIQUE_PATH_HINT}"
    return ""


def _duplicate_destination_error(live: LiveWorkflow, spec: Task) -> str:
    """Return an error if two items or copies of a task have copied an artifact to the same `to`."""
    owners: dict[str, str] = {}
    for artifact in (output for output in spec.outputs if artifact_destination(spec.env, output)):
        for name in (*other_copies(live, spec.name), spec.name):
            for number, item in enumerate(live.tasks[name].items):
                value, label = (item.outputs or {}).get(artifact), f"{name}[{number}]" if spec.is_fanout else name
                uri = str(value.get("uri")) if isinstance(value, dict) else ""
                if uri and (owner := owners.setdefault(uri, label)) != label and name == spec.name:
                    return f"{owner} and {label} both copied an artifact to {uri}; give each item its own `to`"
    return ""
