"""Find the shell scripts that end before their work is done, although they exit with 0.

cat > cfg.yaml <<EOF                nohup python train.py &
  lr: 0.1                           echo started
  EOF
python train.py
the training is part of cfg.yaml    the task ends at once, and ffd kills the training
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache

from ffd.portable.mistakes import ScriptFinding
from ffd.portable.shell_commands import SCRIPT_CHARS, ShellCommand, ShellScript

REMEMBERED_COUNT = 32  # With a YAML alias, many tasks have the same script.

_BACKGROUND = re.compile(r"(?<![&>|<])&(?![&>])")
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*\+?=")
_INSTANT = ("echo", "printf", "disown", "exit", "true", ":", "done", "}")  # These give a background job no time.
_OPENERS = ("if", "case", "while", "until", "for", "select", "{", "function")
_CLOSERS = ("fi", "esac", "done", "}")


@lru_cache(REMEMBERED_COUNT)
def find_unended_heredoc(script: str) -> tuple[ScriptFinding, ...]:
    """Return a finding if a here-document takes the rest of the script. It is certain if a line was meant to end it."""
    if "<<" not in script or len(script) > SCRIPT_CHARS:
        return ()
    parsed = ShellScript(script)
    if not parsed.unended_heredocs:
        return ()
    delimiter = parsed.unended_heredocs[0]
    message = "this here-document has no end, so the shell reads the rest of the script as its text"
    hint = f"end it with a line that has only `{delimiter.text[:40].strip()}`, with no space before or after it"
    has_near_miss = any(line.strip() == delimiter.text.strip() for line in parsed.heredocs[delimiter.start].split("\n"))
    is_certain = has_near_miss and delimiter.start < parsed.exit_offset()
    return (ScriptFinding(script.rfind("<<", 0, delimiter.start), message, hint, is_certain),)


@lru_cache(REMEMBERED_COUNT)
def find_abandoned_job(script: str) -> tuple[ScriptFinding, ...]:
    """Return a finding if the script always ends right after it has started a program in the background."""
    if len(script) > SCRIPT_CHARS or not _BACKGROUND.search(script):
        return ()
    parsed = ShellScript(script)
    commands = [command for command in parsed.commands if command.words]
    if any(command.words[0].text == "trap" for command in commands):  # The trap may wait.
        return ()
    while commands and commands[-1].end != "&" and _is_instant(commands[-1]):
        commands.pop()
    if not commands or commands[-1].end != "&" or commands[-1].words[0].text == "sleep":
        return ()
    job = commands[-1]
    if job not in reached_commands(parsed):
        return ()
    end = max(word.end for word in (*job.words, *job.redirected))
    message = "the script ends right after this `&`, so ffd would kill the program that it starts"
    return (ScriptFinding(script.index("&", end), message, "remove the `&`, or end the script with `wait`"),)


def _is_instant(command: ShellCommand) -> bool:
    if any(word.substitutions for word in (*command.words, *command.redirected)):
        return False
    return command.words[0].text in _INSTANT or all(_ASSIGNMENT.match(word.text) for word in command.words)


def reached_commands(script: ShellScript) -> Iterator[ShellCommand]:
    """Yield the commands that every successful run reaches. Stop at an `exec`, or an `exit` that may be a success."""
    unconditional = {id(command) for command in unconditional_commands(script)}
    for command in script.commands:
        if id(command) in unconditional:
            yield command
        names = [word.text for word in command.words] or [""]
        may_succeed = names[0] == "exit" and not re.fullmatch(r"-?[1-9]\d*", names[-1])
        if may_succeed or (names[0] == "exec" and len(names) > 1):
            return


def unconditional_commands(script: ShellScript) -> Iterator[ShellCommand]:
    """Yield the commands outside conditions, functions and `while` loops."""
    is_optional: list[bool] = []  # for each enclosing block
    previous = ShellCommand([], [], "\n")
    for command in script.commands:
        name = command.words[0].text if command.words else ""
        if name in _CLOSERS:
            del is_optional[-1:]
        elif name == "{" and previous.words and previous.words[0].text == "function":
            pass  # `function f()` has opened the block.
        elif name in _OPENERS:
            is_optional.append(name not in ("for", "{") or previous.end in ("(", "&&", "||"))
        if not any(is_optional) and previous.end not in ("||", "(") and not _is_test(previous):
            yield command
        previous = command


def _is_test(command: ShellCommand) -> bool:
    return command.end == "&&" and any(word.text in ("[", "[[", "test", "((") for word in command.words[:1])
