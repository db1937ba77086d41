"""Warn about an `rm` whose arguments a stop can cut off.

    rm -r out/$(oldest)

If a stop ends `oldest`, the shell may still run `rm -r out/`. ffd cannot prevent that if Slurm or a shutdown sends the
signal, or if the script has its own TERM trap.
"""

from __future__ import annotations

import re
from itertools import islice

from ffd.core._document.shell import ShellReader

COMMANDS_COUNT = 200  # Further `rm` commands of a script are not checked.
PREFIX_CHARS = 200  # How far to look back for the start of the command.
ARGUMENTS_CHARS = 2_000

_RM = re.compile(r"rm(?<![\w.-]rm)[ \t]")
# The text before an `rm` that is a command, unlike in `docker rm` or `echo rm`.
_COMMAND_START = re.compile(
    r"""[\n;&|(){`] [ \t]*+
    (?: (?:if|then|elif|else|while|until|do|!|\w+=\S*+) [ \t]++ )*
    (?: (?:sudo|srun|xargs|find|command|exec|env|time|timeout|nice|ionice|nohup) (?=[ \t]) [^\n;&|]* [ \t] )?
    (?: \\ | [\w/]*/ )? \Z""",
    re.VERBOSE,
)
_SUBSTITUTION = r"(?: \$\((?!\() | ` )"
_ARITHMETIC = r"\$\(\( [^()]*+ \)\)"
# These use atomic groups because early releases of Python 3.11 mishandle a lookahead inside `(...)*+`.
_IN_DOUBLE_QUOTES = rf"""(?>(?: \\. | (?!{_SUBSTITUTION}) [^"] )*)"""
_UP_TO_SUBSTITUTION = re.compile(
    rf"""(?>(?: \\. | '[^']*+' | "{_IN_DOUBLE_QUOTES}" | {_ARITHMETIC} | (?!{_SUBSTITUTION}|\s\#) [^\n;&|)'"] )*)
    (?: "{_IN_DOUBLE_QUOTES} )? {_SUBSTITUTION}""",
    re.VERBOSE | re.DOTALL,
)


def cut_off_warnings(name: str, script: str) -> list[str]:
    """Return a warning for the first `rm` with a substitution in its arguments. `name` says which script this is."""
    text = f"\n{script}"
    reader, read_chars = ShellReader(), 0
    for command in islice(_RM.finditer(text), COMMANDS_COUNT):
        start, end = command.span()
        if not _UP_TO_SUBSTITUTION.match(text, end, end + ARGUMENTS_CHARS):
            continue
        reader.feed(text[read_chars:start])
        read_chars = start
        if reader.place == "bare" and _COMMAND_START.search(text, max(0, start - PREFIX_CHARS), start):
            line = text.count("\n", 0, start)
            return [
                f"`rm` in line {line} of {name} could delete the wrong files if a stop cuts off the $(...) in its "
                'arguments; assign the value first, as in `old=$(...); rm -r "out/${old:?}"`'
            ]
    return []
