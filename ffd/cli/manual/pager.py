"""Run the user's pager. Unlike `click.echo_via_pager`, this tells the caller whether the pager worked."""

import os
import shlex
import shutil
import signal
import subprocess

import click


def show_in_pager(text: str) -> bool:
    """Show the text in $PAGER. Return False if there is no usable pager, or if it exits with an error."""
    command = _command()
    if not command:
        return False
    if os.path.basename(command[0]) == "less":
        command.append("-R")  # Show colors.
    else:
        text = click.unstyle(text)
    env = {"LESS": "-X", **os.environ}  # Leave the text on the screen for copying.
    interrupts: list[int] = []
    # Ctrl+c is for the pager, which may keep running, or may exit with an error after it has shown the text.
    previous = signal.signal(signal.SIGINT, lambda number, _: interrupts.append(number))
    try:
        pager = subprocess.run(command, input=text, text=True, errors="replace", env=env, check=False)
    except OSError:
        return False
    finally:
        signal.signal(signal.SIGINT, previous)
    return pager.returncode == 0 or bool(interrupts)


def _command() -> list[str]:
    """Return the pager's arguments, or an empty list. $PAGER must be a single command, because no shell runs it."""
    try:
        command = shlex.split(os.environ.get("PAGER", ""))
    except ValueError:  # an unclosed quote
        return []
    if command:
        return [] if "|" in command else command
    if os.environ.get("TERM") in ("dumb", "emacs"):
        return []
    return ["less" if shutil.which("less") else "more"]
