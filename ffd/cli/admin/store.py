"""The `ffd store copy` command, which copies data between two stores while no daemon is using either."""

import os

import click

from ffd.cli import output
from ffd.cli.daemon_settings import settings_of
from ffd.cli.session import Session, pass_session, run_async
from ffd.display import terminal
from ffd.errors import Refusal


@click.group()
def store() -> None:
    """Copy the daemon's state between SQLite and Postgres."""


@store.command()
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@click.option("--config", metavar="FILE", envvar="FFD_CONFIG", help="Path to the daemon's settings file.")
@click.option("--state", metavar="DIR", help="The daemon's state directory.")
@click.option("--replace", is_flag=True, help="Delete all existing data in the destination store (TO) before copying.")
@pass_session
def copy(session: Session, source: str, target: str, config: str | None, state: str | None, replace: bool) -> None:
    """Copy all data from one store to another.

    FROM and TO are each `sqlite` or `postgres`. Their locations come from the settings file. Stop the daemon first;
    running tasks will continue.

    FROM is not modified. If TO contains an earlier copy, that copy is brought up to date. If the command is
    interrupted, run it again.
    """
    if source == target:
        raise Refusal(
            f"FROM and TO must be different stores, but both are {source}",
            field="TO",
            hint="copy from sqlite to postgres, or from postgres to sqlite",
        )
    session.flags["state"] = state or ""
    settings = settings_of(session, config, {"state_dir": state} if state else {})
    if not (config or state):
        from ffd.cli.admin.selected_state import warn_of_other_state

        warn_of_other_state(session, settings)
    if not os.path.isdir(settings.daemon.state_dir):
        raise Refusal(
            f"state directory {settings.daemon.state_dir} not found",
            code="not_found",
            hint="specify the directory with --state",
        )
    from ffd.daemon import bootstrap  # slow import, deferred until the settings are validated

    head = run_async(lambda: bootstrap.copy(settings, source, target, replace))
    output.write(f"{source} and {target} both end at commit {head.number}, {head.digest.hex()[:16]}\n")
    terminal.say(f'to use the copy, set daemon.store = "{target}" in the settings file')
