"""The `ffd tui` command, which opens the dashboard implemented in `ffd.tui`."""

import locale
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING

import click

from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.display import terminal
from ffd.errors import Refusal
from ffd.host.installation import module_command

if TYPE_CHECKING:
    from ffd.client.client import Client


@click.command(cls=ClientCommand)
@click.argument("start", nargs=-1, metavar="[SCREEN [REF]]")
@click.option("--readonly", is_flag=True, help="Disable all actions that make changes.")
@click.option(
    "--ascii",
    "is_ascii",
    is_flag=True,
    help="Use only ASCII characters. This is the default if the locale is not UTF-8.",
)
@click.option("--no-mouse", is_flag=True, help="Disable mouse support so that you can select text in the terminal.")
@pass_session
def tui(
    session: Session, start: tuple[str, ...], readonly: bool, is_ascii: bool, no_mouse: bool, is_demo: bool = False
) -> None:
    """Open the interactive dashboard.

    Use the dashboard to monitor and manage runs, nodes and the queue, and to see why tasks are waiting. Press ? to
    list the keyboard shortcuts. While no daemon is running, it shows the saved state.

    SCREEN selects the initial screen: runs (your own), workflows, queue, nodes, gpus, shares, quotas, schedules or
    daemon. You can also open the why, logs, describe, metrics, stacks or downloads screen for a REF, e.g.
    `ffd tui logs train`.
    """
    if not (sys.stdin.isatty() and sys.stdout.isatty() and sys.stderr.isatty()):  # the dashboard draws on stderr
        raise Refusal(
            "the dashboard requires a terminal", hint="use `ffd ls`, `ffd queue` or `ffd nodes` for text output"
        )
    from ffd.tui.app import Dashboard  # this import takes longer than most commands take to run

    use_ascii = is_ascii or locale.getencoding().lower() not in ("utf-8", "utf8")

    async def work(client: Client, _: object) -> None:
        client.set_wait_callback(None)  # status messages on stderr would corrupt the display
        config = session.config
        uses_context = config.address.origin == f"context {config.context.text}"
        name = ""
        if uses_context:
            name = config.context.text
        elif config.chosen:
            name = config.address.text
        dashboard = Dashboard(
            client, name=name, start=" ".join(start), is_readonly=readonly, is_ascii=use_ascii, is_demo=is_demo,
            run_command=partial(_run_command, session.flags),
        )  # fmt: skip
        client._connection.on_note = cache(dashboard.show_result)  # Each note is shown once.
        await dashboard.run_async(mouse=not no_mouse)

    session.browse(work)


def _run_command(flags: Mapping[str, str], arguments: Sequence[str]) -> None:
    """Run `ffd` with the dashboard's connection options. Wait for Enter, unless it was a shell that ended normally."""
    options = [f"--{name}={value}" for name, value in flags.items()]
    terminal.say(f"$ ffd {shlex.join(arguments)}")
    previous = signal.signal(signal.SIGINT, lambda *_: None)  # ctrl+c must stop only the command
    try:
        code = subprocess.run([*module_command("ffd.cli.main"), *options, *arguments], check=False).returncode
        if code or arguments[0] not in ("exec", "shell"):
            terminal.say("Press Enter to return to the dashboard.")
            sys.stdin.readline()
    finally:
        signal.signal(signal.SIGINT, previous)
