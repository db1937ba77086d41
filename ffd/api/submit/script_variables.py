"""Find the variables of the submitter's terminal that a task's scripts read but do not inherit.

After `SEED=7 ffd run w.yaml`, such a script with `${SEED:-0}` would use 0. That concerns a cached task, and every task
on a shared daemon. A task with `inherit_env: false` is not reported, and neither is one that may get the variable from
elsewhere, such as an image or a sourced file.
"""

import re
from collections.abc import Mapping

from ffd.core.packed_env import program_variables, sets_inherit_env
from ffd.core.roles import all_role_tasks
from ffd.core.spec import Spec
from ffd.core.spec_rules.command_text import command_of
from ffd.core.text import some
from ffd.core.workflow.doubts import Doubts, new_doubt
from ffd.core.workflow.inheritance import inheritance_of
from ffd.host.variables import BASIC_VARIABLES, LISTED_VARIABLES, meaningful_names
from ffd.portable.command_words import COMMENT, SHELL_SUFFIXES, Word, parse_command, without_outputs
from ffd.portable.program_files import Read, program_files

NAMES_SHOWN = 12
SCANNED_TASKS_COUNT = 200
SCANNED_CHARS = 50_000  # of all scripts of a workflow
_REMEDY = "pass a value with `env` or a parameter, or set `inherit_env: false` to run without it"
_READ = re.compile(r"(?<!\\)\$\{?([A-Za-z_]\w*)")
_ASSIGNMENT = re.compile(r"(?<![\w${-])(\w++)=(\S*)")
_DECLARATION = re.compile(r"\b(?:for|read|local)((?: +[\w-]+)+)")
_LOADS_VARIABLES = re.compile(r"(?:^|[\s;&|(])(?:source|eval|module|activate)\s|(?:^|[;&|(])[ \t]*+\. ", re.MULTILINE)


def missing_variable_doubts(spec: Spec, terminal: Mapping[str, str], read: Read, inherits_terminal: bool) -> Doubts:
    """Check each task's `run` script, and the shell scripts that its command leads to."""
    doubts = []
    reported: set[str] = set()  # Only the first task that reads a variable gets a doubt.
    left_chars = SCANNED_CHARS
    for task in all_role_tasks((*spec.tasks[:SCANNED_TASKS_COUNT], *spec.finally_tasks)):
        command = command_of(task)
        inheritance = inheritance_of(task, inherits_terminal)
        if inheritance == "all" or sets_inherit_env(task.env) or task.image or len(command) > left_chars:
            continue
        scripts = {"the script": COMMENT.sub("", command)}
        scripts |= program_files(command, read, str(task.workdir), _scripts_in)
        provided = {*BASIC_VARIABLES, *program_variables(task.env), *task.secrets}
        reason = "which it does not inherit from your terminal"
        if inheritance == "listed":
            provided.update(LISTED_VARIABLES)
            reason = "which a cached task does not inherit from your terminal"
        for path, script in scripts.items():  # A script comes after the one that runs it, and gets its variables.
            left_chars -= len(script)
            if _LOADS_VARIABLES.search(script):
                break
            provided |= _assigned(script) | reported
            names = [name for name in _READ.findall(script) if name in terminal and name not in provided]
            if names := meaningful_names(names):
                reported.update(names)
                text = f"{path} reads {some(names, NAMES_SHOWN)}, {reason}; {_REMEDY}"
                doubts.append(new_doubt("missing_variable", text, task.name))
    return tuple(doubts)


def _scripts_in(word: Word, path: str, text: str) -> list[Word]:
    words = without_outputs(parse_command(text, word.directory))
    return [each for each in words if each.role == "script" or each.text.endswith(SHELL_SUFFIXES)]


def _assigned(script: str) -> set[str]:
    """Return the variables that a script sets. `SEED=${SEED:-0}` does not count, because it reads the old value."""
    names = {name for name, value in _ASSIGNMENT.findall(script) if name not in _READ.findall(value)}
    for words in _DECLARATION.findall(script):
        names.update(words.split())
    return names
