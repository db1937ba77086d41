"""Find the name under which a task can import a function of a Python workflow from the code snapshot.

`warn_of_unsent_modules` warns of the user's modules that the snapshot lacks.
"""

from __future__ import annotations

import inspect
import os
import re
import sys
from collections.abc import Callable, Mapping
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Any

from ffd.portable.notices import notice
from ffd.sdk._authoring.placeholders import AuthoringError
from ffd.sdk._authoring.project_imports import import_directory, imported_modules

_RELATIVE_IMPORT = re.compile(rb"^\s*(?:lazy\s+)?from\s+\.", re.MULTILINE)


def target_of(
    function: Callable[..., Any], is_task: Callable[[object], bool], workflow_globals: Mapping[str, Any], root: str
) -> str:
    """Return the `module:name` of the global variable that `is_task` accepts, for the snapshot in `root`.

    The variable is usually the function's own name in its own module, whichever decorators have wrapped it. It may also
    be an assignment such as `fit = ffd.task(lib.fit)`, in the workflow's module or another one.
    """
    own_name = getattr(function, "__qualname__", repr(function))
    own_globals = getattr(inspect.unwrap(function), "__globals__", {})
    modules = [getattr(module, "__dict__", {}) for module in list(sys.modules.values())]
    for variables in (own_globals, workflow_globals, *modules):
        names = [own_name] if is_task(variables.get(own_name)) else [k for k, v in variables.items() if is_task(v)]
        if names and os.path.isfile(variables.get("__file__") or ""):
            return f"{_module_of(variables, root)}:{names[0]}"
    hint = (
        "define it with @ffd.task, or assign `name = ffd.task(function)`, at the top level of a .py file; "
        "a function that exists only inside another one, or in a notebook, cannot be sent"
    )
    raise AuthoringError(f"a task cannot import the function {own_name}", hint=hint)


def _module_of(variables: Mapping[str, Any], root: str) -> str:
    path, name = os.path.realpath(variables["__file__"]), variables.get("__name__", "__main__")
    parts = os.path.splitext(os.path.relpath(path, root))[0].split(os.sep)
    if name != "__main__" and (parts[0] == os.pardir or "site-packages" in parts):
        return str(name)  # it is installed
    if parts[0] == "src" and len(parts) > 1 and not _needs_src_package(path, parts[1], root):
        del parts[0]
    parts = [part for part in parts if part != "__init__"]
    if not parts or not all(part.isidentifier() for part in parts):
        hint = "keep it inside the `code` directory, and use only letters, digits and _ in its path"
        raise AuthoringError(f"a task cannot import {path} from the code snapshot {root}", hint=hint)
    return ".".join(parts)


def _needs_src_package(path: str, name: str, root: str) -> bool:
    """Return whether the file `path` under `src/name` works only as a module of the package `src`.

    The shorter name is preferred, because it is part of the cache keys of existing workflows.
    """
    elsewhere = [entry for entry in sys.path if os.path.realpath(entry) != f"{root}/src"]
    spec = PathFinder.find_spec(name, elsewhere)
    is_taken = spec is not None and spec.origin is not None and not spec.origin.startswith(f"{root}/src/")
    has_siblings = os.path.dirname(path) == f"{root}/src" and _RELATIVE_IMPORT.search(Path(path).read_bytes())
    return os.path.exists(f"{root}/src/__init__.py") and bool(is_taken or has_siblings or name == "__init__")


def warn_of_unsent_modules(workflow: Callable[..., Any], root: str) -> None:
    """Warn of the user's modules that the tasks cannot import from the snapshot in `root`."""
    unsent = {}
    for name, file in imported_modules(workflow, root).items():
        directory = import_directory(name, file)
        relative = os.path.relpath(os.path.realpath(file), directory)
        has_copy = any(os.path.exists(f"{each}/{relative}") for each in (root, f"{root}/src"))
        if not has_copy and not Path(directory).is_relative_to(root):
            unsent[name] = directory
    if not unsent:
        return
    names = sorted(name for name in unsent if not any(other.startswith(f"{name}.") for other in unsent))
    top = os.path.commonpath([root, *unsent.values()])
    advice = "move the code into the snapshot, or install a fixed version of it"
    if set(unsent.values()) <= {top, f"{top}/src"}:
        file = os.path.realpath(workflow.__code__.co_filename)
        advice = f"to send the code, submit with --code {top}"
        if os.path.isfile(file):
            advice += f' or, under git, write @ffd.workflow(code="{os.path.relpath(top, os.path.dirname(file))}")'
    notice(
        f"warning: the tasks import {', '.join(names)} from outside the code snapshot {root}, "
        f"so they may run later edits, and other machines may lack it; {advice}"
    )
