"""The verb `fsck`: is what a daemon stored sound? Only while none runs on it. Changes nothing."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from ffd.cli import exit_codes, output
from ffd.cli.daemon import settings_of
from ffd.cli.session import Session, pass_session, run_async
from ffd.core.text import counted
from ffd.errors import Refusal
from ffd.view import terminal

if TYPE_CHECKING:
    from ffd.settings import DaemonSettings


@click.command()
@click.option("--config", metavar="FILE", envvar="FFD_CONFIG", help="The daemon's settings file.")
@click.option("--state", metavar="DIR", help="The daemon's state directory.")
@click.option("--store", metavar="NAME", help="sqlite, postgres or memory.")
@click.option("-o", "--output", "form", type=click.Choice(("text", "json")), default="text", show_default=True)
@pass_session
def fsck(session: Session, config: str | None, state: str | None, store: str | None, form: str) -> int:
    """Check the stored state: the chain of commits, each event in it, and that the rows follow from the events.

    Exit code 1 when there are faults. Stop the daemon first.
    """
    session.flags["state"] = state or ""
    given = {key: value for key, value in (("state_dir", state), ("store", store)) if value}
    settings = settings_of(session, config, given)
    _refuse_nothing(settings.daemon)
    from ffd.daemon import bootstrap  # heavy: only once the settings are right

    faults = run_async(lambda: bootstrap.check(settings))
    if form == "json":
        output.write(output.encode({"state": settings.daemon.state_dir, "faults": faults}, indent=2) + "\n")
    else:
        output.write("".join(f"{terminal.cell(fault)}\n" for fault in faults))
        verdict = counted(len(faults), "fault") if faults else "sound"
        daemon = settings.daemon
        place = daemon.state_dir if daemon.store == "sqlite" else f"the store {daemon.store}"
        terminal.say(f"{place}: {verdict}")
    return exit_codes.FAILED if faults else exit_codes.OK


def _refuse_nothing(daemon: DaemonSettings) -> None:
    """Opening a store makes what is missing, and that is sound: a backup under another name must not pass for one."""
    folder = Path(daemon.state_dir)
    if not folder.is_dir():
        raise Refusal(f"no state at {folder}", code="not_found", hint="name it with --state")
    if daemon.store == "sqlite" and not (folder / "ffd.db").is_file():
        hint = "name the directory that holds it with --state; a copy must be called ffd.db, too"
        raise Refusal(f"no ffd.db in {folder}", code="not_found", hint=hint)
