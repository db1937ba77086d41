"""Refuse a task whose shell code runs `rm` and builds a path from a Slurm job ID that the task does not get.

    scratch=/scratch/$USER/$SLURM_JOB_ID    The variable is empty, so this is all of the user's scratch space.
    rm -rf $scratch

The check reads the task's command, and follows `sh -c`, `trap` and the scripts that are run or sourced by a literal
name. It leaves out the code that `sbatch`, `salloc` or an `srun` with options runs, because that has a job of its own.
"""

import posixpath
import re
from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from ffd.errors import Refusal
from ffd.portable.command_words import SHELL_SUFFIXES, join_path, parse_command
from ffd.portable.program_files import FILE_BYTES, Read
from ffd.portable.shell_commands import ShellCommand, ShellScript

FILES_COUNT = 32  # Further scripts of a task are not read.
NESTING_COUNT = 3  # levels of code inside one script
USE_SBATCH = "to run a job script unchanged, use `sbatch: [SCRIPT]` or `ffd run --sbatch -- SCRIPT`"
JOB_IDS = ("SLURM_JOB_ID", "SLURM_JOBID", "SLURM_ARRAY_JOB_ID")
_NAME = "|".join(JOB_IDS)
_IN_PATH = re.compile(rf'/"*+\$(?:({_NAME})\b|\{{({_NAME})\}})')
_SET_OR_TESTED = re.compile(r"""\b(SLURM_\w++):?=|\[ -[nzv] ["${]*+(SLURM_\w++)""")
# `${NAME:?}`, `[ "$NAME" ]` or `test -n "$NAME"`
_GUARDED = re.compile(rf'(?:\$\{{(?=\w++:?\?)|(?:\[|\btest) (?:! )?(?:-[nz] )?["${{]++)({_NAME})\b')
_SINGLE_QUOTED = re.compile(r"""("(?:\\.|[^"\\])*+")|'[^']*+'""", re.DOTALL)


class TaskCode(NamedTuple):
    """The shell code with which a task starts.

    Attributes:
        task: The task's name.
        command: Its script, or its arguments as shell text.
        workdir: Its working directory, relative to the submit directory or snapshot. None if it is computed.
        files: The text of its `files`, by path.
        variables: The variables that it gets.
    """

    task: str
    command: str
    workdir: str | None
    files: Mapping[str, str]
    variables: frozenset[str]

    def text_of(self, path: str, read: Read) -> str:
        """Return the text of a script, or "" if it is unknown or a binary program."""
        if path in self.files:
            return self.files[path]
        if self.workdir is None:
            return ""
        data = (read(join_path(self.workdir, path)) or b"")[:FILE_BYTES]
        return "" if b"\0" in data else data.decode(errors="replace")


def handled_variables(script: str) -> set[str]:
    """Return the Slurm variables that a script sets or tests, and therefore does not rely on."""
    return {assigned or tested for assigned, tested in _SET_OR_TESTED.findall(script)}


def remedy(names: list[str]) -> str:
    """Return the hint for a script that reads these variables of Slurm."""
    hint = f"{USE_SBATCH}; otherwise, set a value in `env` or at the top of the script"
    if name := next((name for name in names if name in JOB_IDS), ""):
        hint += f", where you can write {name}=${{{name}:-$FFD_RUN-$FFD_TASK-$FFD_ITEM}}"
    return hint


def refuse_unsafe_rm(code: TaskCode, read: Read) -> None:
    """Raise `Refusal` if one of a task's scripts has both `rm` and a path with an unset job ID."""
    provided = set(code.variables)
    unsafe: dict[str, str] = {}  # the first script that uses each variable in this way
    pending = deque([("the command", code.command, "")])
    seen: set[str] = set()
    while pending:
        script, text, directory = pending.popleft()
        provided |= handled_variables(text)
        provided.update(_GUARDED.findall(text))
        commands = _own_commands(text)
        for name in _deleted_job_ids(commands):
            unsafe.setdefault(name, script)
        own_words = {word.text for _, command in commands for word in command.words}
        for word in parse_command(text, directory):
            if word.text not in own_words:
                continue
            is_script = word.role in ("script", "executable")
            is_prefixed_script = word.role == "program" and word.text.endswith(SHELL_SUFFIXES)
            if (is_script or is_prefixed_script) and word.path not in seen and len(seen) < FILES_COUNT:
                seen.add(word.path)
                pending.append((word.path, code.text_of(word.path, read), word.directory))
    for name, script in unsafe.items():
        if name not in provided:
            problem = f"{script} reads ${name}, which `{code.task}` does not get"
            raise Refusal(f"{problem}, so its `rm` could delete the wrong files", hint=remedy([name]))


def _own_commands(text: str) -> list[tuple[str, ShellCommand]]:
    """List a script's commands and nested commands, each with its source text, except those of other jobs."""
    commands = []
    pending = [(text, NESTING_COUNT)]
    for source, levels_left in pending:
        script = ShellScript(source)
        for command in script.commands:
            if not command.words or _starts_job(command):
                continue
            commands.append((source, command))
            nested = [code for _, code in script.nested_scripts(command)]
            if command.words[0].text == "trap":
                nested += [word.text for word in command.words[1:]]
            if levels_left:
                pending += [(code, levels_left - 1) for code in nested]
    return commands


def _starts_job(command: ShellCommand) -> bool:
    words = [posixpath.basename(word.text) for word in command.words]
    if "srun" in words[:-1]:
        return command.words[words.index("srun") + 1].text.startswith("-")
    return "sbatch" in words or "salloc" in words


def _deleted_job_ids(commands: list[tuple[str, ShellCommand]]) -> list[str]:
    """Return the job IDs that a script's commands have in paths, if they include `rm`."""
    names: list[str] = []
    has_rm = False
    for source, command in commands:
        if command.words[0].text in ("echo", "printf"):
            continue
        for word in command.words:
            has_rm = has_rm or posixpath.basename(word.text) == "rm"
            expanded = _SINGLE_QUOTED.sub(r"\1", source[word.start : word.end])
            names += [plain or braced for plain, braced in _IN_PATH.findall(expanded)]
    return names if has_rm else []
