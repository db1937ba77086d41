"""Keep a workflow's graph from being built with the bytecode of an earlier version of its files.

Python reuses a `.pyc` file if the source has the same size, and was modified in the same second:

    12:00:00.1   a script writes `LR = 1`, and imports the file
    12:00:00.9   it writes `LR = 2`; every later import still gets `LR = 1`

The tasks import a snapshot without bytecode, so they would run the new code with the old arguments.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Callable
from importlib.machinery import SourceFileLoader
from importlib.util import cache_from_source
from types import CodeType
from typing import Any

from ffd.portable.notices import notice
from ffd.sdk._authoring.imported_text import is_user_module
from ffd.sdk._authoring.project_imports import imported_modules

MARGIN_S = 2.0  # the coarsest resolution of file times


def ignore_stale_bytecode() -> None:
    """Make later imports compile the user's modules whose bytecode may be stale. Use it only in ffd's processes."""
    get_cached_code = SourceFileLoader.get_code

    def get_code(self: SourceFileLoader, fullname: str) -> CodeType | None:
        if is_user_module(self.name, os.fsdecode(self.path)) and _may_be_stale(self.path):
            return _compile_source(self)
        return get_cached_code(self, fullname)

    SourceFileLoader.get_code = get_code  # type: ignore[assignment, method-assign]


def warn_of_stale_bytecode(workflow: Callable[..., Any], root: str) -> None:
    """Warn of each module of the workflow in `root` for which Python loads other code than its file has."""
    for name in dict.fromkeys([workflow.__module__, *imported_modules(workflow, root)]):
        with contextlib.suppress(KeyError, AttributeError, ImportError, OSError, SyntaxError, ValueError, EOFError):
            loader = getattr(sys.modules[name].__spec__, "loader", None)
            if type(loader) is not SourceFileLoader or not _may_be_stale(loader.path):
                continue
            if loader.get_code(loader.name) != _compile_source(loader):
                notice(
                    f"warning: Python loads outdated bytecode for {loader.path}, so the tasks can get old arguments "
                    f"and options; delete {cache_from_source(loader.path)}, restart Python, and submit again"
                )


def _may_be_stale(path: str) -> bool:
    """Return whether a file has bytecode that is not clearly newer than its last change."""
    try:
        return os.stat(cache_from_source(path)).st_mtime <= os.stat(path).st_ctime + MARGIN_S
    except OSError:
        return False


def _compile_source(loader: SourceFileLoader) -> CodeType:
    return loader.source_to_code(loader.get_data(loader.path), loader.path)
