"""Refuse to submit a Python workflow if its tasks read a variable that this process has changed in memory.

No task would see the change, because each imports the files again:

The file has                In memory
LR = 0.1                    flow.LR = 0.5
SETTINGS = Settings()       flow.SETTINGS.lr = 0.5, if `Settings` is a dataclass
def post(text): ...         mock.patch("flow.post"), or flow.post = fake
import requests             mock.patch("requests.post")
"""

from __future__ import annotations

import ast
import contextlib
import dataclasses
import os
import re
import sys
from collections.abc import Iterator, Mapping
from types import FunctionType, ModuleType
from typing import Any

from ffd.sdk._authoring.graph_source import task_globals
from ffd.sdk._authoring.placeholders import AuthoringError
from ffd.sdk.signatures import signature_of

_SCALARS = (int, float, str, type(None))
_ACCEPTS = re.compile(r'"accept_doubts":\s*\[[^\]]*"submission"')


def refuse_changes_in_memory(
    files: Mapping[str, bytes], modules: Mapping[str, Mapping[str, Any]], document: str
) -> None:
    """Raise `AuthoringError` if the tasks of `document` read something that differs from its file.

    `files` has the text of the workflow's modules, and `modules` has their variables, both by path.
    """
    read, definitions = task_globals(files, document)
    changed = [(path, name) for path in files for name in _mocked(modules[path], read)]
    for (path, name), node in definitions.items():
        if name in modules[path] and _differs(node, modules[path][name], modules[path]):
            changed.append((path, name))
    if not changed or _ACCEPTS.search(document):
        return
    names = ", ".join(f"{name} of {os.path.basename(path)}" for path, name in sorted(set(changed)))
    raise AuthoringError(
        f"{names} was changed in this process, but the tasks would get what is written in the file",
        hint='pass a value as an argument, or replace the whole task; to run anyway, set accept_doubts=["submission"]',
    )


def _mocked(variables: Mapping[str, Any], read: set[str]) -> Iterator[str]:
    """Yield the variables in `read` that are mocks, and such attributes of modules and classes."""
    mock = sys.modules.get("unittest.mock")
    if mock is None or not read.isdisjoint(("Mock", "MagicMock")):  # The project's own mocks exist in a task too.
        return

    def is_mock(value: object) -> bool:
        if type(value) is FunctionType:  # `autospec` wraps a mock in a function.
            value = getattr(value, "mock", None)
        return issubclass(type(value), mock.NonCallableMock)

    for name in read & variables.keys():
        value = variables[name]
        if is_mock(value):
            yield name
        elif isinstance(value, (ModuleType, type)):
            yield from (f"{name}.{key}" for key in read & vars(value).keys() if is_mock(vars(value)[key]))


def _differs(node: ast.AST, value: Any, variables: Mapping[str, Any]) -> bool:
    """Return whether `value` is known not to come from `node`, which is a function or an assigned expression."""
    if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
        is_own = getattr(value, "__globals__", None) is variables and value.__name__ == node.name
        return not node.decorator_list and not is_own
    with contextlib.suppress(ValueError, TypeError):  # The expression is not a literal.
        if isinstance(node, ast.Call):
            return variables.get(ast.unparse(node.func)) is type(value) and _has_changed_field(node, value)
        literal = ast.literal_eval(node)
        # An empty list or dict is usually a cache, which a call of the function fills.
        is_plain = isinstance(value, (*_SCALARS, tuple, list, dict))
        return literal not in ([], {}) and is_plain and repr(value) != repr(literal)
    return False


def _has_changed_field(call: ast.Call, value: Any) -> bool:
    """Return whether a scalar field of a dataclass differs from the argument in `call`, or else from its default."""
    if not dataclasses.is_dataclass(value) or hasattr(value, "__post_init__"):
        return False
    keywords = {str(each.arg): ast.literal_eval(each.value) for each in call.keywords}
    written = signature_of(type(value)).bind(*map(ast.literal_eval, call.args), **keywords)
    written.apply_defaults()
    scalars = {name: each for name, each in written.arguments.items() if isinstance(each, _SCALARS)}
    return any(getattr(value, name, each) not in (each,) for name, each in scalars.items())
