"""Check that new code still fits the stored graph of a Python workflow, for `ffd retry REF --code DIR`.

A Python file holds both the graph and the task bodies, and --code replaces only the bodies. The snapshot has the
document that was submitted, so the check builds the workflow again from DIR and compares the two. It runs only the
files in DIR, and never those of the stored snapshot, which may be someone else's.
"""

import ast
import json
import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from ffd.cli.python_source import build_document
from ffd.errors import Refusal
from ffd.portable.task_fields import PYTHON_LABEL
from ffd.sdk._authoring.graph_source import graph_edits, imported_statements
from ffd.sdk.snapshots.archive import Archive
from ffd.sdk.snapshots.upload import UNNAMED_DOCUMENT


class _Origin(NamedTuple):
    """A workflow function in the stored snapshot."""

    path: str
    function: str
    line: int


def is_built_from_python(name: str, source: bytes) -> bool:
    """Return whether a snapshot's workflow file, stored as `name`, has the form that `@ffd.workflow` builds."""
    return name == UNNAMED_DOCUMENT and source.startswith(b"{") and source.endswith(b"}}\n") and bool(_parse(source))


def check_graph(
    archive: Archive, source: bytes, directory: str, handle: str, ffd: str = "ffd", options: str = ""
) -> str:
    """Raise `Refusal` if the edits in `directory` change the graph `source`. Return a warning if that is unknown.

    `archive` is the stored snapshot of the run `handle`. Return "" if the graph is unchanged. The suggested retry
    starts with `ffd` and ends with `options`.
    """
    stored = _parse(source)
    old = {path: archive.read(path) or b"" for path in archive.paths if path.endswith(".py")}
    origin = _find_origin(old, stored.get("name"), _header_line(source))
    keeps = "the retry keeps the stored graph, arguments and options"
    if origin is None:
        return f"cannot find the function that built {handle}, so {keeps}; to build them again, use --with FILE.py:NAME"

    file = os.path.normpath(os.path.join(directory, origin.path))
    option = f"--with {shlex.quote(f'{file}:{origin.function}')}"
    if os.path.normpath(directory) != os.path.normpath(os.path.join(os.path.dirname(file), _code_path(stored))):
        option += f" --code {shlex.quote(directory)}"
    rebuilt = None
    with suppress(Refusal):  # The build has printed its error.
        rebuilt = _parse(build_document(file, origin.function, directory))
    if rebuilt == stored:
        return ""

    # A graph can also differ without an edit, for example if it has the date or a variable of the terminal.
    new = {path: _read(directory, path) for path in old}
    edited = graph_edits(old, new, [origin.function], source.decode())
    if rebuilt and not edited:
        edited = _edited_data_files(archive, directory, old)
    if edited:
        raise Refusal(
            f"your edits of {', '.join(edited)} change the graph, arguments or options of {handle}, "
            "but --code replaces only the code that its tasks run",
            code="conflict",
            field="code",
            hint=f"run `{ffd} retry {handle} {option}{options}`",
        )
    problem = "now builds another graph" if rebuilt else "cannot be built here"
    return f"{file}:{origin.function} {problem}, and {keeps}; to replace them, use {option}"


def _find_origin(files: dict[str, bytes], name: object, line: int) -> _Origin | None:
    """Return the function that built the workflow `name`. Its first `line` decides between several of that name."""
    found = []
    for path, text in files.items():
        if b"workflow" not in text:
            continue
        for node in imported_statements(text):
            if isinstance(node, ast.FunctionDef) and _may_build(node, name, line):
                found.append(_Origin(path, node.name, node.decorator_list[0].lineno))
    if len(found) > 1:
        found = [origin for origin in found if origin.line == line]
    return found[0] if len(found) == 1 else None


def _may_build(function: ast.FunctionDef, name: object, line: int) -> bool:
    """Return whether `function` has a `@workflow` decorator that gives it `name`. For a computed name, check `line`."""
    for decorator in function.decorator_list:
        if ast.unparse(getattr(decorator, "func", decorator)).rpartition(".")[2] != "workflow":
            continue
        given = next((each.value for each in getattr(decorator, "keywords", ()) if each.arg == "name"), None)
        if given is None:
            return function.name == name
        if isinstance(given, ast.Constant):
            return given.value == name
        return function.decorator_list[0].lineno == line
    return False


def _edited_data_files(archive: Archive, directory: str, python_files: dict[str, bytes]) -> list[str]:
    """Return the edited files that the Python files name, such as a configuration that the graph may come from."""
    text = b"\n".join(python_files.values())
    named = [path for path in archive.paths if path not in python_files and os.fsencode(Path(path).name) in text]
    return [path for path in named if (archive.read(path) or b"") != _read(directory, path)]


def _header_line(source: bytes) -> int:
    """Return the line of the workflow function, on which a built document has its first field."""
    return source.partition(b'"')[0].count(b"\n") + 1


def _code_path(document: dict[str, Any]) -> str:
    code = document.get("code")
    return str(code.get("path", ".") if isinstance(code, dict) else code)


def _parse(source: bytes) -> dict[str, Any]:
    with suppress(ValueError, RecursionError):
        if isinstance(document := json.loads(source), dict):
            if isinstance(labels := document.setdefault("labels", {}), dict):
                labels.pop(PYTHON_LABEL, None)  # Releases before 0.7.0 did not add it.
            return document
    return {}


def _read(directory: str, path: str) -> bytes:
    with suppress(OSError):
        return Path(directory, path).read_bytes()
    return b""
