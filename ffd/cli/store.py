"""The verb `store copy`: what a daemon stored, from one store to another. Only while none runs on either."""

from __future__ import annotations

import os

import click

from ffd.cli import output
from ffd.cli.daemon import settings_of
from ffd.cli.session import Session, pass_session, run_async
from ffd.errors import Refusal
from ffd.view import terminal


@click.group()
def store() -> None:
    """Copy the saved state to another store."""


@store.command()
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@click.option("--config", metavar="FILE", envvar="FFD_CONFIG", help="The daemon's settings file.")
@click.option("--state", metavar="DIR", help="The daemon's state directory.")
@click.option("--replace", is_flag=True, help="Give up what TO has of its own.")
@pass_session
def copy(session: Session, source: str, target: str, config: str | None, state: str | None, replace: bool) -> None:
    """Copy everything from one store to another: sqlite or postgres.

    Stop the daemon first; running tasks continue. FROM stays as it is. If the copy is interrupted, begin it again.
    The settings file says where both are. An earlier copy in TO is brought up to date.
    """
    if source == target:
        raise Refusal(f"{source} is both FROM and TO", field="TO", hint="name sqlite and postgres")
    session.flags["state"] = state or ""
    settings = settings_of(session, config, {"state_dir": state} if state else {})
    if not os.path.isdir(settings.daemon.state_dir):
        raise Refusal(f"no state at {settings.daemon.state_dir}", code="not_found", hint="name it with --state")
    from ffd.daemon import bootstrap  # heavy: only once the settings are right

    head = run_async(lambda: bootstrap.copy(settings, source, target, replace))
    output.write(f"{source} and {target} both end at commit {head.number}, {head.digest.hex()[:16]}\n")
    terminal.say(f'the daemon uses the copy with daemon.store = "{target}"')
