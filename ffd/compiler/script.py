"""Compile a `run` script by replacing each `${{ }}` expression with an environment variable reference.

Values are passed through the environment and never pasted into the script, so the shell does not parse them as code.
Bash arithmetic is the exception, which `arithmetic` guards. The compiled script has plain references, such as
`${FFD_EXPR_0}`, and is part of the cache key. `script_values` keeps each value one argument when an attempt starts.
"""

from __future__ import annotations

import re
import shlex
from typing import NamedTuple

from ffd._portable.command_words import WRITTEN, join_path, parse_command
from ffd.compiler.shell import Place, ShellReader, loop_place
from ffd.core.expr import parse_text
from ffd.core.packed_env import artifact_locations
from ffd.core.spec import Task, Template

VARIABLE = "FFD_EXPR_"
# Matches a plain reference, or the quoted form `${FFD_EXPR_0+"$FFD_EXPR_0"}`.
REFERENCE = re.compile(rf"""\$\{{({VARIABLE}\d+)(?:\+"\$\1")?\}}""")
_RUNS_VARIABLE = re.compile(r"""\beval |sh +-\w*c +"?\$""")  # as in `bash -c "$command"`


class Use(NamedTuple):
    """One `${{ }}` expression in a script, with its environment variable and shell quoting context."""

    source: str
    variable: str
    place: Place


class Script(NamedTuple):
    """A compiled shell script.

    Attributes:
        text: The script with variable references in place of expressions.
        bindings: Maps each environment variable to its expression. Identical expressions share a variable.
        uses: Every occurrence of an expression, in source order.
    """

    text: str
    bindings: dict[str, str]
    uses: tuple[Use, ...]


def compile_script(source: str) -> Script:
    """Replace a script's expressions with variable references. Raise `ExprError` for an empty or unclosed `${{`."""
    parsed = parse_text(source)
    if not isinstance(parsed, Template):
        return Script(source, {}, ())
    variables: dict[str, str] = {}
    uses: list[Use] = []
    pieces: list[str] = []
    reader = ShellReader()
    runs_variables = _RUNS_VARIABLE.search(source) is not None
    for index, part in enumerate(parsed.parts):
        if index % 2 == 0:
            pieces.append(part)
            reader.feed(part)
            continue
        variable = variables.setdefault(part, f"{VARIABLE}{len(variables)}")
        place = reader.final_place
        if place == "bare":
            place = loop_place(parsed.parts[index - 1], parsed.parts[index + 1])
        if runs_variables and place in ("single", "literal heredoc") and "=" in reader.opener:
            place = "bare"  # The text is stored in a variable, which the script may run.
        uses.append(Use(part, variable, place))
        pieces.append(f"${{{variable}}}")
        reader.feed("x")  # A placeholder for the expression's value.
    return Script("".join(pieces), {variable: part for part, variable in variables.items()}, tuple(uses))


def command_of(task: Task) -> str:
    """Return what a task runs, as text for `parse_command`. An argument with an expression appears as `$`."""
    if task.function:
        return f"import {task.function.partition(':')[0]}"
    return task.script or " ".join([shlex.quote(word) if isinstance(word, str) else "$" for word in task.argv])


def written_paths(task: Task) -> set[str]:
    """Return the paths that a task appears to write, relative to the run's directory."""
    names = [word.path for word in parse_command(command_of(task)) if word.role in WRITTEN]
    names += [path for path in artifact_locations(task.env).values() if isinstance(path, str)]
    directory = task.workdir if isinstance(task.workdir, str) else ""
    return {join_path(directory, name) for name in (*names, *task.files)}
