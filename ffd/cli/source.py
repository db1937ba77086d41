"""Documents and parameters as they stand on disk, and how their faults are shown: place, line, caret, hint.

Used by every verb that takes a FILE. Never here: whether a document is valid (`core.document` decides).
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from ffd.cli import exit_codes
from ffd.core import text as core_text
from ffd.errors import Refusal
from ffd.subworkflow_files import used_files
from ffd.view import terminal

if TYPE_CHECKING:
    from ffd.core.document import Fault

STDIN = "-"
PARAM_NAME = re.compile(r"[a-z][a-z0-9_]{0,62}")


class Source(NamedTuple):
    """One document as it was read. `documents`: those that it uses, by path."""

    data: bytes
    filename: str
    documents: dict[str, bytes] = {}


def read_source(path: str) -> Source:
    """The bytes of a file; `-` is stdin. click.FileError when it cannot be read."""
    if path == STDIN:
        data = sys.stdin.buffer.read()
        return Source(data, "<stdin>", used_files(data, ""))
    try:
        data = Path(path).read_bytes()
        return Source(data, path, used_files(data, path))
    except OSError as error:
        near = next((f"{path}{end}" for end in (".yaml", ".yml", ".json") if Path(f"{path}{end}").is_file()), "")
        said = (error.strerror or str(error)) + (f"; did you mean {near}?" if near else "")
        raise click.FileError(error.filename or path, said) from None  # perhaps one that it uses


def parse_params(pairs: Iterable[str]) -> dict[str, str]:
    """`k=v` options as a dict; the daemon gives each value its declared type."""
    found = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals:
            raise click.BadParameter(f'"{pair}": expected NAME=VALUE', param_hint="-p")
        if PARAM_NAME.fullmatch(name) is None:
            said = "is not a parameter name: use lower-case letters, digits and _, starting with a letter"
            raise click.BadParameter(f'"{name}" {said}', param_hint="-p")
        found[name] = value
    return found


def given_params(pairs: Iterable[str], path: str | None) -> tuple[dict[str, Any], dict[str, str]]:
    """Typed ones of the file, and `k=v` options, which win over it."""
    texts = parse_params(pairs)
    return {name: value for name, value in read_params(path).items() if name not in texts}, texts


def read_params(path: str | None) -> dict[str, Any]:
    """Typed parameters from a YAML or JSON file that holds one map; {} without a file. click.UsageError says what is
    wrong with it, and where."""
    if path is None:
        return {}
    from ffd.source import parse_source

    source = read_source(path)
    parsed = parse_source(source.data, source.filename)
    if parsed.faults:
        say_faults(source, parsed.faults)
        raise click.UsageError(f"{source.filename} cannot be read as parameters")
    if not isinstance(parsed.mapping, dict):
        raise click.UsageError(f"{source.filename}: expected a map of parameters")
    return parsed.mapping


def say_refusal(refusal: Refusal, source: Source, about: str = "") -> int:
    """A refusal on stderr, of a document with every fault; the exit code that goes with it. `about`: of several files
    the one that it is of."""
    faults = getattr(refusal, "faults", ())
    if not faults:
        for line in exit_codes.lines_of(refusal, about):
            terminal.say(line)
        return exit_codes.code_of(refusal)
    say_faults(source, faults)
    terminal.say(f"error: {source.filename}: {counted(len(faults), 'fault')}; nothing was submitted")
    return exit_codes.INVALID


def say_faults(source: Source, faults: Iterable[Fault]) -> None:
    """Every fault on stderr, with its line and a caret."""
    for text in rendered(source, faults):
        terminal.say(text)


def rendered(source: Source, faults: Iterable[Fault]) -> list[str]:
    """Every fault as text of several lines."""
    from ffd.core.document import render
    from ffd.source import source_lines

    faults = list(faults)
    texts = {file: source.documents.get(file, b"") if file else source.data for file in {f.file for f in faults}}
    lines = {file: source_lines(text) for file, text in texts.items()}
    return [render(fault, lines[fault.file], source.filename) for fault in faults]


def counted(count: int, what: str) -> str:
    """Call `ffd.core.text.counted`. This wrapper preserves the released argument name `what`."""
    return core_text.counted(count, what)
