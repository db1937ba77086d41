"""Apply this package's checks to the program and the `env` of one task or gang role."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from msgspec import UNSET

from ffd._portable.command_words import COMMENT
from ffd.core._document.diagnostics import Diagnostics, Path
from ffd.core._document.mistakes.distributed import is_rank_unset, may_have_several_gpus, script_mistakes
from ffd.core._document.mistakes.foreign_variables import NAME, foreign_variable_mistakes, provided_variables
from ffd.core._document.mistakes.states import warn_of_unknown_states_in_script
from ffd.core._document.mistakes.variables import variable_names, warn_of_overridden_env, warn_of_references
from ffd.core._document.raw import RawTask
from ffd.core.spec import Task

_SHELL: Final = re.compile(r"(?:.*/)?(?:a|ba|da|k|z)?sh")
_SCRIPT_OPTION: Final = re.compile(r"-[a-z]{0,9}c[a-z]{0,9}")  # as in `bash -lc SCRIPT`
# Each check of a program needs one of these in its text.
_CLUES: Final = re.compile(r"\$\(|\.state|WORLD_SIZE|RANK|_INDEX|VC_|SKYPILOT_|submit|mpirun|mpiexec|horovodrun")


def warn_of_program(raw: RawTask, task: Task, path: Path, faults: Diagnostics, is_complete: bool) -> None:
    """Warn about the mistakes in a task, which is given both as it was written and compiled.

    `is_complete` is false if fields were left out because a parameter has no value yet, as in `ffd lint`.
    """
    if raw.gang is not UNSET and raw.env is not UNSET:
        warn_of_overridden_env(raw, task, path, faults, is_complete)

    # A workflow can have 100,000 tasks, and most have none of the words that the other checks look for.
    whole = f"{raw.run or ''} {raw.command or ''} {raw.args or ''} {raw.env or ''}"
    if not _CLUES.search(whole):
        return

    names = variable_names(raw)
    for field, text, is_script in _texts(raw):
        if "$(" in text:
            warn_of_references(text, names, (*path, *field), faults, is_script)
        if is_script and ".state" in text:
            warn_of_unknown_states_in_script(text, (*path, *field), faults)
    if NAME.search(whole):
        _warn_of_foreign_variables(raw, names, path, faults)
    if raw.gang is UNSET:
        return

    words = [(field, COMMENT.sub("", text)) for field, text, _ in _texts(raw) if field[0] != "env"]
    commands = " ".join(word for _, word in words)
    mistakes = script_mistakes(
        commands,
        launcher=task.gang.launcher,
        has_world_size=may_have_several_gpus(task) or not is_complete,
        lacks_rank=is_rank_unset(task),
    )
    for message, hint, text in mistakes:
        field = next((field for field, word in words if text in word), ("command",))  # It can span several arguments.
        faults.add((*path, *field), message, hint=hint, text=text, warning=True)


def _warn_of_foreign_variables(raw: RawTask, names: set[str], path: Path, faults: Diagnostics) -> None:
    provided = provided_variables(names, "\n".join(text for _, text, _ in _texts(raw)))
    for field, text, _ in _texts(raw):
        for message, hint, name in foreign_variable_mistakes(text, provided):
            faults.add((*path, *field), message, hint=hint, text=name, warning=True)
            provided.add(name)


def _texts(raw: RawTask) -> Iterator[tuple[Path, str, bool]]:
    """Yield the field and text of a task's script, arguments and variables, and whether a shell interprets the text."""
    if raw.run is not UNSET:
        yield ("run",), raw.run, True
    elif raw.command is not UNSET:
        has_shell = False
        is_script = False
        for field, words in (("command", raw.command), ("args", raw.args or ())):
            for index, word in enumerate(map(str, words)):
                yield (field, index), word, is_script
                if not has_shell:
                    has_shell = word.endswith("sh") and _SHELL.fullmatch(word) is not None
                elif word != "--":
                    is_script = _SCRIPT_OPTION.fullmatch(word) is not None
    if raw.env is not UNSET:
        for name, value in raw.env.items():
            if isinstance(value, str):
                yield ("env", name), value, False
