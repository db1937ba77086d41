"""Compile the top-level `code` field, which names the directory that the client sends as a snapshot."""

from __future__ import annotations

import posixpath

from msgspec import UNSET

from ffd.core.document.diagnostics import Diagnostics, Path, quote
from ffd.core.document.raw import RawCode
from ffd.core.spec import Code

PATTERNS_COUNT = 200  # entries in each of `exclude` and `include`
PATH_CHARS = 1_024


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
