"""Warn when a workflow function works on a string that contains a placeholder, as if it contained the value.

    out = f"eval-{model}".replace("/", "_")    the text is `eval-${{ params.model }}`, so the value keeps its slash

A *placeholder* is a `${{ }}` expression that has no value until the run.
Python makes a plain `str` of an f-string, so its methods cannot be overridden. A profile function sees their calls.
Some of these calls are right, such as a `replace` that concerns only the constant part, so they are not refused.
Operators such as `==` are not calls; `operator_hooks` covers them.
"""

from __future__ import annotations

import os
import re
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import PurePath
from types import FrameType
from typing import Any

from ffd.sdk._authoring.placeholders import Value

METHODS = frozenset({
    "capitalize", "casefold", "center", "count", "encode", "endswith", "find", "index", "isalnum", "isalpha", "isdigit",
    "isidentifier", "islower", "isupper", "ljust", "lower", "lstrip", "partition", "removeprefix", "removesuffix",
    "replace", "rfind", "rindex", "rjust", "rpartition", "rsplit", "rstrip", "split", "startswith", "strip", "title",
    "translate", "upper", "zfill",
})  # fmt: skip
# These methods are right unless a placeholder is at the given end of the string.
AT_START, AT_END = ("lstrip", "removeprefix", "startswith", "strip"), ("endswith", "removesuffix", "rstrip", "strip")
PATH_FUNCTIONS = frozenset({
    "abspath", "absolute", "basename", "dirname", "exists", "expanduser", "getsize", "glob", "is_dir", "is_file",
    "isabs", "isdir", "isfile", "realpath", "relpath", "resolve", "rglob", "split", "splitext",
    "name", "parent", "parents", "parts", "stem", "suffix", "suffixes", "with_name", "with_stem", "with_suffix",
    "findall", "finditer", "fnmatch", "fullmatch", "match", "search", "sub", "subn",
})  # fmt: skip
# The modules of these functions, with their names in messages.
PATH_MODULES = {"fnmatch": "fnmatch", "genericpath": "os.path", "pathlib": "Path", "posixpath": "os.path", "re": "re"}
# These are right if the last part of the path is constant.
OF_LAST_PART = ("name", "parent", "stem", "suffix", "suffixes", "with_name", "with_stem", "with_suffix")
# The files of the standard library and of installed packages. Only the calls in the user's own code are reported.
_LIBRARY = re.compile(rf"<frozen |{re.escape(os.path.dirname(os.__file__))}/|.*/(site|dist)-packages/")


@contextmanager
def watching_strings(formatted: Mapping[str, Value], on_import: Callable[[str], None]) -> Iterator[None]:
    """Warn of the operations in this block on strings that contain one of the `formatted` placeholders.

    Also call `on_import` with the path of each module that is imported, because Python has only one profile function.
    """

    def watch(frame: FrameType, event: str, function: Any) -> None:
        if event == "c_call" and getattr(function, "__name__", "") in METHODS:
            check(frame, function.__name__, getattr(function, "__self__", None))
        elif event == "call" and frame.f_code.co_name in PATH_FUNCTIONS and _module(frame) in PATH_MODULES:
            operation = f"{PATH_MODULES[_module(frame)]}.{frame.f_code.co_name}"
            subject = frame.f_locals.get("string" if _module(frame) == "re" else frame.f_code.co_varnames[0])
            check(frame.f_back, operation, subject)
        elif event == "return" and frame.f_code.co_name == "<module>":
            on_import(frame.f_code.co_filename)

    def check(caller: FrameType | None, operation: str, subject: object) -> None:
        if caller is None or _module(caller) == "ffd" or _LIBRARY.match(caller.f_code.co_filename):
            return
        # `str.__str__` gives a plain string also for `f"{x}"`, which refuses to be searched.
        text = str.__str__(os.fspath(subject)) if isinstance(subject, (str, PurePath)) else ""
        if "${{" not in text:
            return
        value = next((value for template, value in formatted.items() if _matters(operation, text, template)), None)
        if value is not None:
            message = (
                f"{operation}() sees the text of the placeholder `{value.source}` and not its value; "
                "pass the string to a task, and work with it there"
            )
            warnings.warn_explicit(message, UserWarning, caller.f_code.co_filename, caller.f_lineno)

    if sys.getprofile() is not None:  # The program is being profiled.
        yield
        return
    sys.setprofile(watch)
    try:
        yield
    finally:
        sys.setprofile(None)


def is_project_file(path: str, root: str) -> bool:
    """Return whether a source file is in the directory `root`, and belongs neither to a library nor to ffd."""
    if _LIBRARY.match(path) or path.startswith(("<", f"{PurePath(__file__).parents[2]}/")):
        return False
    return os.path.realpath(path).startswith(os.path.join(root, ""))


def _matters(operation: str, text: str, template: str) -> bool:
    """Return whether the value of the placeholder `template` could change the result of an operation on `text`."""
    if operation.removeprefix("Path.") in OF_LAST_PART:
        return template in text.rpartition("/")[2] or ("/" in template and text.endswith(template))
    if operation not in (*AT_START, *AT_END):
        return template in text
    return (operation in AT_START and text.startswith(template)) or (operation in AT_END and text.endswith(template))


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]
