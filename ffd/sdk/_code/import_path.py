"""Put a code snapshot on the import path of the task's Python processes.

The root and `src/` come first, through PYTHONPATH. But if `src` is itself a package, its modules must not hide the
libraries of the same name, and no `src/types.py` may hide the standard library. `src/` then comes last. PYTHONPATH
cannot express that, so it gets a `sitecustomize` module that appends the directory.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable

SITECUSTOMIZE = """import os, sys
sys.path.append({src!a})
sys.path[:] = [entry for entry in sys.path if entry != os.path.dirname(__file__)]
this = sys.modules.pop("sitecustomize")
try:
    import sitecustomize  # the one that this module hides
except ImportError as error:
    sys.modules["sitecustomize"] = this
    if error.name != "sitecustomize":
        raise
"""


def snapshot_entries(root: str, temporary_path: Callable[[str], str]) -> list[str]:
    """Return the entries that PYTHONPATH starts with, for the snapshot in `root`."""
    src = f"{root}/src"
    if not comes_last(src):
        return [path for path in (root, src) if os.path.isdir(path)]
    directory = temporary_path("import-path")
    os.makedirs(directory, exist_ok=True)
    with open(f"{directory}/sitecustomize.py", "w", encoding="ascii") as file:
        file.write(SITECUSTOMIZE.format(src=src))
    return [directory, root]


def comes_last(src: str) -> bool:
    """Return whether a directory is a package, or has a module with a name of the standard library."""
    if not os.path.isdir(src):
        return False
    names = {name.removesuffix(".py") for name in os.listdir(src) if _is_module(f"{src}/{name}")}
    standard = getattr(sys, "stdlib_module_names", None)  # since Python 3.10
    standard = standard or {name.removesuffix(".py") for name in os.listdir(os.path.dirname(os.__file__))}
    return "__init__" in names or not names.isdisjoint(standard)


def _is_module(path: str) -> bool:
    return path.endswith(".py") or os.path.exists(f"{path}/__init__.py")
