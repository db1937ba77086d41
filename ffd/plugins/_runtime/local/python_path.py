"""Decide whether ffd may set a task's PYTHONPATH, which could override a default in the task's own scripts.

ffd adds the directory of its import *shim* (`sdk_loader`) to PYTHONPATH, so that `import ffd` works in every task.

A script applies its default only if the variable is unset. So the task gets no shim, or the default along with it:

    The script's default                        The program imports ffd    It does not
    a literal, as in ${PYTHONPATH:-src}         src:SHIM                   unset
    computed, as in ${PYTHONPATH:-$PWD}         unset                      unset

`[ -z "$PYTHONPATH" ] && PYTHONPATH=src` gives a default too.
"""

from __future__ import annotations

import re

from ffd._portable.command_words import parse_imports
from ffd._portable.program_files import Read, program_files, shell_scripts

# `${PYTHONPATH:-src}` in a shell, or `PYTHONPATH ?= src` in a Makefile. An empty default does not count.
_DEFAULT = re.compile(r"""(?:\$\{PYTHONPATH:?[-=]["']*(?=[^"'}])|\bPYTHONPATH[ \t]*\?=[ \t]*(?=\S))([^}\n]*)""")
# A test with an `else` does not count, because the script then handles a value too.
_TESTED_DEFAULT = re.compile(
    r"""-z ["${]+PYTHONPATH\b[^\s;]*+[]\s;&]++(?:then\s+)?(?:export )?PYTHONPATH=([^;\n]++)(?![;\s]*else\b)"""
)
_MESSAGE = re.compile(r"""^[ \t@]*+(?:echo|printf) (?:"[^"\n]*+"|[^"\n;&|>])*+$""", re.MULTILINE)
_LITERAL = re.compile(r"[\w./:-]+")


def path_before_shim(command: str, read: Read) -> str | None:
    """Return what PYTHONPATH must have before the shim, which may be "". Return None if it must stay unset."""
    scripts = "\n".join(shell_scripts(command, read).values())
    if "PYTHONPATH" not in scripts:
        return ""
    scripts = _MESSAGE.sub("", scripts)
    defaults = _DEFAULT.findall(scripts) + _TESTED_DEFAULT.findall(scripts)
    if not defaults:
        return ""
    literal = _only_literal(defaults)
    if literal and _imports_ffd(command, read):
        return literal
    return None


def has_default(script: str) -> bool:
    return bool(_DEFAULT.search(script) or _TESTED_DEFAULT.search(script))


def _only_literal(defaults: list[str]) -> str:
    """Return the value of the defaults if they all have the same, and no shell is needed to evaluate it, or else ""."""
    values = list({default.strip("\"' \t") for default in defaults})
    if len(values) == 1 and _LITERAL.fullmatch(values[0]):
        return values[0]
    return ""


def _imports_ffd(command: str, read: Read) -> bool:
    texts = (command, *program_files(command, read).values())
    return any(word.text.partition(".")[0] == "ffd" for text in texts for word in parse_imports(text, ""))
