"""Compile the top-level `code` field, which names the directory that the client sends as a snapshot.

A workflow has one snapshot, which the main file defines and the tasks of all its sub-workflows share. A sub-workflow
file may have `code` so that it also runs on its own, but including it never causes more files to be sent.
"""

import posixpath
from typing import Any, NamedTuple

from msgspec import UNSET

from ffd.compiler.decoding import read_as
from ffd.compiler.diagnostics import Diagnostics, Path
from ffd.compiler.raw import RawCode
from ffd.core.spec import Code
from ffd.core.text import quote

PATTERNS_COUNT = 200  # entries in each of `exclude` and `include`
PATH_CHARS = 1_024


class MainCode(NamedTuple):
    """The `code` of the main workflow file, and the directory that it names, in the form of the files' own paths."""

    code: Code
    directory: str

    @classmethod
    def of(cls, code: Code, file: str) -> MainCode:
        return cls(code, posixpath.normpath(posixpath.join(posixpath.dirname(file), code.path)))


def check_subworkflow_code(code: Code, file: str, main: MainCode | None, faults: Diagnostics) -> None:
    """Report the ways in which a sub-workflow would not get the files that its own `code` asks for."""
    if main is None:
        message = "`code` has no effect in a sub-workflow, and the main workflow file does not have it"
        faults.add(("code",), message, hint="set `code` in the main workflow file", key=True, warning=True)
    elif (directory := MainCode.of(code, file).directory) != main.directory:
        message = f"this sub-workflow's `code` is {quote(directory)}, but its tasks run in the main workflow's code"
        hint = f"make it name the same directory, {quote(main.directory)}, and give its tasks a `workdir`"
        faults.add(("code",), message, hint=hint, key=True)
    elif not (set(code.exclude) <= set(main.code.exclude) and set(code.include) <= set(main.code.include)):
        message = "`code.exclude` and `code.include` have no effect in a sub-workflow"
        faults.add(("code",), message, hint="repeat the patterns in the main workflow file", key=True, warning=True)


def code_of(mapping: Any, faults: Diagnostics) -> Code | None:
    """Compile only the `code` field of a parsed workflow file. Return None if it is absent or invalid."""
    if not isinstance(mapping, dict) or "code" not in mapping:
        return None
    value = mapping["code"]
    raw = value if isinstance(value, str) else read_as(RawCode, value, ("code",), faults)
    return None if raw is None else read_code(raw, faults)


def read_code(raw: str | RawCode, faults: Diagnostics) -> Code:
    """Validate the `code` field and return its compiled form."""
    location: Path = ("code", "path")
    if isinstance(raw, str):
        raw, location = RawCode(raw), ("code",)
    path = "." if raw.path is UNSET else raw.path
    if _check_text(path, location, faults) and path.startswith(("/", "~")):
        message = f"expected a directory relative to the workflow file, such as . or src, got {quote(path)}"
        faults.add(location, message, hint="to send any other directory, submit with --code DIR")
    exclude = _read_patterns("exclude", [] if raw.exclude is UNSET else raw.exclude, faults)
    include = _read_patterns("include", [] if raw.include is UNSET else raw.include, faults)
    return Code(posixpath.normpath(path), exclude, include)


def _read_patterns(field: str, patterns: list[str], faults: Diagnostics) -> tuple[str, ...]:
    if len(patterns) > PATTERNS_COUNT:
        message = f"`code.{field}` has {len(patterns)} patterns, but the maximum is {PATTERNS_COUNT}"
        faults.add(("code", field), message, hint="use wildcards, or name whole directories", code="limit")
        return ()
    for index, pattern in enumerate(patterns):
        location = ("code", field, index)
        if not _check_text(pattern, location, faults):
            continue
        if ".." in pattern.split("/") or not pattern.strip("./"):
            message = f"expected a pattern for paths inside the code directory, such as data/, got {quote(pattern)}"
            faults.add(location, message)
        elif pattern.startswith("!"):
            other = "include" if field == "exclude" else "exclude"
            faults.add(location, "patterns cannot be negated with `!`", hint=f"move the pattern to `code.{other}`")
    return tuple(patterns)


def _check_text(text: str, location: Path, faults: Diagnostics) -> bool:
    if "${{" in text:
        faults.add(location, "`code` cannot contain expressions", hint="to choose the directory, use --code DIR")
    elif not text or len(text) > PATH_CHARS or not text.isprintable():
        faults.add(location, f"expected a path of 1 to {PATH_CHARS} printable characters, got {quote(text)}")
    else:
        return True
    return False
