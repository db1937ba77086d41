"""Recognize the commands with which a one-line job prepares its copy of the project.

The client writes them into the `run` script (`cli.running.one_line`), in one of two forms:

    mkdir -p -- out                              train.py --amp $(mkdir -p -- out && ln -sfn -- /p/data data)
    ln -sfn -- /p/data data
    exec python train.py --amp                   (torchrun's arguments, in which the commands expand to nothing)

The user did not write these commands. So the checks at submission skip them, and `ffd shell RUN -- COMMAND`
runs them before COMMAND.
"""

import re
import shlex
from typing import NamedTuple

from ffd.portable.shell_commands import SCRIPT_CHARS, ShellScript

_WORD = r"""(?:[\w@%+=:,./-]|'[^']*+'|"'")+"""  # as `shlex.quote` writes one
_COMMAND = re.compile(
    rf"(?:(?P<mkdir>mkdir -p --(?: {_WORD})+)"
    rf"|ln -sfn -- (?P<target>{_WORD}) (?P<link>{_WORD})"
    rf"|\{{ install -m 600 -- {_WORD} (?P<copy>{_WORD}) && cksum -- [^\n]{{0,2000}}? >&2; \}})"
    r"(?:\n| && |\Z)"
)


class JobSetup(NamedTuple):
    """The two parts of a script.

    Attributes:
        commands: The commands that prepare the directory, or "" if the script has none.
        program: The rest of the script.
        created: The paths that the commands create, relative to the working directory.
        link_targets: The user's own paths, which the task reaches through links.
    """

    commands: str
    program: str
    created: tuple[str, ...] = ()
    link_targets: tuple[str, ...] = ()


def split_job_setup(script: str) -> JobSetup:
    """Separate the set-up of a one-line job from its program. Any other script is returned whole, as the program."""
    whole = JobSetup("", script)
    if len(script) > SCRIPT_CHARS or " -- " not in script:
        return whole
    setup = _leading_setup(script)
    if setup.commands:
        return setup if setup.program.startswith("exec ") else whole
    commands = ShellScript(script).commands
    if len(commands) != 1 or not commands[0].words:
        return whole
    last = commands[0].words[-1]
    if not script.startswith("$(", last.start):
        return whole
    setup = _leading_setup(script[last.start + 2 : last.end - 1])
    return whole if setup.program else setup._replace(program=script[: last.start])


def _leading_setup(text: str) -> JobSetup:
    created: list[str] = []
    targets: list[str] = []
    offset = 0
    while command := _COMMAND.match(text, offset):
        offset = command.end()
        if command["mkdir"]:
            created += shlex.split(command["mkdir"].partition(" -- ")[2])
        else:
            created += shlex.split(command["link"] or command["copy"])
        if command["target"]:
            targets += shlex.split(command["target"])
    return JobSetup(text[:offset], text[offset:], tuple(created), tuple(targets))
