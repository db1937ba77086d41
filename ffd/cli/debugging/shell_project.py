"""Describe a new shell for the project in the current directory, as a workflow file without tasks.

The project's workflow file provides its code and environment. Without one, the rules of `ffd init` apply.
"""

import json
import os
import re
from typing import Any

from msgspec.structs import asdict

from ffd.cli.authoring.init import python_field
from ffd.cli.running.code import code_field
from ffd.cli.source import Source, read_source
from ffd.compiler.source import parse_source
from ffd.errors import Refusal
from ffd.portable.task_fields import merge_fields
from ffd.portable.user_files import home_directory
from ffd.sdk.snapshots.tree import Tree
from ffd.sdk.snapshots.upload import select_tree

DEFAULT_FILE = "workflow.yaml"
# The fields of a task that describe its environment. Resources are left out, so that GPUs are held only on request.
FIELDS = ("image", "python", "template", "volumes", "secrets", "env", "inherit_env", "workdir")
_NEEDS_A_TASK = re.compile(r"\$\{\{[^}]*\b(tasks\s*[.\[]|item\b|matrix\b)")


def describe_project(file: str, code_dir: str, has_code: bool) -> tuple[dict[str, Any], str, list[str]]:
    """Return the workflow file, the directory to send or "", and notes about what was found."""
    file = file or (DEFAULT_FILE if has_code and os.path.isfile(DEFAULT_FILE) else "")
    document: dict[str, Any] = {"defaults": {}}
    code: dict[str, Any] = {"path": "", "exclude": (), "include": ()}
    notes = []
    if file:
        source = read_source(file, code_dir)
        code = asdict(code_field(source))
        document = _environment_of(source)
        notes += [f"from {file}: {', '.join(document['defaults'])}"] if document["defaults"] else []
    if not has_code:
        return document, "", notes
    tree = select_tree({**code, "path": code["path"] or "."}, file, code_dir)
    if not (code_dir or code["path"]) and tree.root in (home_directory(), "/"):
        hint = "change to your project's directory, or pass --no-code"
        raise Refusal(f"{tree.root} is not a project, so it was not sent", field="code", hint=hint)
    document["code"] = {"path": ".", **{name: list(code[name]) for name in ("exclude", "include") if code[name]}}
    if not file and (python := _detected_python(tree)):
        document["defaults"]["python"] = python
        notes.append("python: {}: {}".format(*next(iter(python.items()))))
    return document, tree.root, notes


def _detected_python(tree: Tree) -> dict[str, str]:
    name, _, value = python_field(tree).partition(": ")
    return {name: value} if name else {}


def _environment_of(source: Source) -> dict[str, Any]:
    """Keep the environment in `defaults`. Add each field, variable or secret on which the tasks that set it agree."""
    mapping = _map(parse_source(source.data, source.filename).mapping)
    defaults, tasks = _map(mapping.get("defaults")), list(map(_with_lead_role, _map(mapping.get("tasks")).values()))
    fields = _agreed([{name: task[name] for name in FIELDS if task.get(name)} for task in tasks])
    fields |= {name: defaults[name] for name in FIELDS if name in defaults}
    for name in ("env", "secrets"):
        entries = _agreed([_map(task.get(name)) for task in tasks]) | _map(defaults.get(name))
        fields[name] = {key: value for key, value in entries.items() if not _NEEDS_A_TASK.search(str(value))}
    fields = {name: value for name, value in fields.items() if value and not _NEEDS_A_TASK.search(str(value))}
    document: dict[str, Any] = {name: mapping[name] for name in ("project", "storage") if name in mapping}
    document["defaults"] = fields
    used = set(re.findall(r"params\.(\w+)", json.dumps(document)))
    params = {name: value for name, value in _map(mapping.get("params")).items() if name in used}
    return {**document, "params": params} if params else document


def _with_lead_role(task: object) -> dict[str, Any]:
    """Return a task's fields, merged with those of its first gang role that is not a service."""
    roles = map(_map, _map(_map(task).get("roles")).values())
    lead = next((role for role in roles if not role.get("service")), {})
    return merge_fields(_map(task), {name: lead[name] for name in FIELDS if name in lead})


def _agreed(maps: list[dict[str, Any]]) -> dict[str, Any]:
    merged = {name: value for each in maps for name, value in each.items()}
    return {name: value for name, value in merged.items() if all(each.get(name, value) == value for each in maps)}


def _map(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}
