"""The verb `tui`: the dashboard. Everything else about it is in `ffd.tui`."""

from __future__ import annotations

import locale
import sys
from typing import TYPE_CHECKING

import click

from ffd.cli.session import Session, Verb, pass_session
from ffd.errors import Refusal

if TYPE_CHECKING:
    from ffd.client.client import Client


@click.command(cls=Verb)
@click.argument("start", nargs=-1, metavar="[SCREEN [REF]]")
@click.option("--readonly", is_flag=True, help="Offer no key that changes anything.")
@click.option("--ascii", "is_ascii", is_flag=True, help="Draw with ASCII only. Default without a UTF-8 locale.")
@click.option("--no-mouse", is_flag=True, help="Leave the mouse to the terminal, for selecting text.")
@pass_session
def tui(
    session: Session, start: tuple[str, ...], readonly: bool, is_ascii: bool, no_mouse: bool, is_demo: bool = False
) -> None:
    """Watch workflows, nodes and the queue live, see why something waits, and act on it. Press ? for the keys.

    SCREEN opens another screen first: workflows, queue, nodes, gpus, shares, quotas, daemon, or why, logs or describe
    with a REF."""
    if not (sys.stdin.isatty() and sys.stdout.isatty() and sys.stderr.isatty()):  # it draws on stderr
        raise Refusal(
            "the dashboard requires a terminal", hint="ffd ls, ffd queue and ffd nodes print the same as text"
        )
    from ffd.tui.app import Dashboard  # takes longer than most verbs as a whole

    is_plain = is_ascii or locale.getencoding().lower() not in ("utf-8", "utf8")

    async def work(client: Client) -> None:
        client.tell_waits(None)  # the screen is the dashboard's
        config = session.config
        is_named = config.address.origin == f"context {config.context.text}"
        name = config.context.text if is_named else config.address.text if config.chosen else ""
        dashboard = Dashboard(
            client, name=name, start=" ".join(start), is_readonly=readonly, is_ascii=is_plain, is_demo=is_demo
        )
        await dashboard.run_async(mouse=not no_mouse)

    session.call(work)
