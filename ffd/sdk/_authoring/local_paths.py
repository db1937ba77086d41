"""Find the values of a Python workflow that become inputs of its tasks, and mark those that are local paths.

    load.step("a.csv")          inputs: {ffd-inputs/f: "ffd-local:a.csv"}
    load.map(f=["b.csv"])       inputs: {ffd-inputs/f: "${{ matrix.f }}"}, matrix: {f: ["ffd-local:b.csv"]}
    load.step(data)             inputs: {ffd-inputs/f: "${{ params.data }}"}, so `data` is a file parameter

The document stays the same when a file changes, and is valid without a daemon. At submission,
`ffd.sdk.blob_store.local_inputs` replaces each marked path with the URI of the file's content.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

LOCAL_SCHEME = "ffd-local:"  # The compiler has the same constant.
_SECTIONS = ("tasks", "finally", "on_exit")
_URI = re.compile(r"[a-z][a-z0-9+.-]*://|run:[^/]+/|" + LOCAL_SCHEME)
_EXPRESSION = re.compile(r"\$\{\{ ([^+?]*) \}\}")  # It may select values, but neither joins nor tests them.
_PARAM = re.compile(r"(?<![\w\])]\[)(?<![\w.])params\.(\w+)(?![\w.])")  # a whole parameter that is not an index
_TASK = re.compile(r"\btasks\.(\w+)")
_NAME = re.compile(r"\w+")


class _Slot(NamedTuple):
    """A place in a document: a key of a dict, or an index of a list."""

    container: Any
    key: Any


def is_local_path(value: Any) -> bool:
    """Return whether the value of an input is a path, instead of a URI or an artifact's JSON object."""
    return isinstance(value, str) and value != "" and not value.startswith(("{", "[")) and not _URI.match(value)


def paths_as_strings(value: Any) -> Any:
    """Convert a `Path`, or each one in a list, to a string."""
    if isinstance(value, (list, tuple)):
        return [paths_as_strings(each) for each in value]
    return os.fspath(value) if isinstance(value, os.PathLike) else value


def mark_local_paths(document: Mapping[str, Any]) -> None:
    """Mark each constant and default that is a local path and becomes an input. This changes `document`."""
    constants, params = _trace(document)
    for name in params:
        constants += _elements(_Slot(document["params"][name], "default"))
    for container, key in constants:
        if is_local_path(container[key]):
            container[key] = LOCAL_SCHEME + container[key]


def file_params(document: Mapping[str, Any]) -> list[str]:
    """Return the names of the parameters whose values become inputs."""
    return _trace(document)[1]


def unconditional_inputs(document: Mapping[str, Any]) -> tuple[list[str], list[str]]:
    """Return the marked paths and the file parameters that are inputs of tasks that no `when` can skip."""
    constants, params = _trace(document, only_unconditional=True)
    for name in params:
        constants += _elements(_Slot(document["params"][name], "default"))
    values = [container[key] for container, key in constants]
    return [value[len(LOCAL_SCHEME) :] for value in values if value.startswith(LOCAL_SCHEME)], params


def _conditional_tasks(tasks: Mapping[str, Any]) -> set[str]:
    """Return the names of the tasks that have `when`, or depend on a task or sub-workflow with one."""
    dependents: dict[str, list[str]] = {}
    pending = []
    for name, task in tasks.items():
        text = json.dumps(task)
        if '"when": ' in text:
            pending.append(name)
        for need in (*_NAME.findall(json.dumps(task.get("needs", []))), *_TASK.findall(text)):
            dependents.setdefault(need, []).append(name)
    found = {name for name in pending if "when" in tasks[name]}
    while pending:
        names = dependents.pop(pending.pop(), [])
        found.update(names)
        pending += names
    return found


def _trace(document: Mapping[str, Any], only_unconditional: bool = False) -> tuple[list[_Slot], list[str]]:
    """Follow all inputs to their origins. Return the places of the constants, and the names of the parameters."""
    constants: list[_Slot] = []
    names: set[str] = set()
    tasks = {name: _as_dict(task) for section in _SECTIONS for name, task in _as_dict(document.get(section)).items()}
    left_out = _conditional_tasks(tasks) if only_unconditional else set()
    for task in (task for name, task in tasks.items() if name not in left_out):
        pending = list(_input_slots(task))
        if subworkflow := _as_dict(task.get("use")):
            inner_constants, inner_params = _trace(subworkflow, only_unconditional)
            constants += inner_constants
            for name in inner_params:
                if name in _as_dict(task.get("with")):
                    pending += _elements(_Slot(task["with"], name))
                else:
                    pending += _elements(_Slot(subworkflow["params"][name], "default"))
        followed = set()
        while pending:
            slot = pending.pop()
            text = slot.container[slot.key]
            if "${{" not in text:
                constants.append(slot)
            elif (match := _EXPRESSION.fullmatch(text)) and text not in followed:
                followed.add(text)
                names.update(_PARAM.findall(match[1]))
                pending += _fan_out_slots(task, match[1])
    declared = _as_dict(document.get("params"))
    params = [name for name in declared if name in names and _as_dict(declared[name]).get("type") in ("string", "list")]
    return constants, params


def _input_slots(task: Mapping[str, Any]) -> Iterator[_Slot]:
    for target, value in _as_dict(task.get("inputs")).items():
        yield from _elements(_Slot(value, "uri") if isinstance(value, dict) else _Slot(task["inputs"], target))


def _fan_out_slots(task: Mapping[str, Any], expression: str) -> Iterator[_Slot]:
    """Yield the places from which a variable such as `item` gets its values."""
    if expression == "item":
        yield from _elements(_Slot(task, "foreach"))
    elif expression.startswith("matrix."):
        yield from _elements(_Slot(_as_dict(task.get("matrix")), expression[len("matrix.") :]))


def _elements(slot: _Slot) -> Iterator[_Slot]:
    """Yield the place of each string in a value that is a string or nested lists. Yield nothing for a missing key."""
    value = slot.container.get(slot.key) if isinstance(slot.container, dict) else slot.container[slot.key]
    if isinstance(value, str):
        yield slot
    elif isinstance(value, list):
        for index in range(len(value)):
            yield from _elements(_Slot(value, index))


def _as_dict(value: Any) -> dict[str, Any]:
    """Return a part of the document, or {} if it is not a map. The daemon reports the invalid parts."""
    return value if isinstance(value, dict) else {}
