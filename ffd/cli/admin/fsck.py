"""The `ffd fsck` command, a read-only integrity check of a daemon's store."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from ffd.cli import exit_codes, output
from ffd.cli.daemon_settings import settings_of
from ffd.cli.session import Session, pass_session, run_async
from ffd.core.text import counted
from ffd.display import terminal
from ffd.errors import FfdError, Refusal
from ffd.host.presence import exists

if TYPE_CHECKING:
    from ffd.host.config.settings import DaemonSettings, Settings


@click.command()
@click.option("--config", metavar="FILE", envvar="FFD_CONFIG", help="Path to the daemon's settings file.")
@click.option("--state", metavar="DIR", help="The daemon's state directory.")
@click.option("--store", metavar="NAME", help="Storage backend: sqlite, postgres or memory.")
@click.option(
    "--blobs/--no-blobs",
    "checks_blobs",
    default=None,
    help="Whether to check the blob store too. By default, it is checked unless DIR holds only a copy of ffd.db.",
)
@output.format_option("text", "json")
@pass_session
def fsck(
    session: Session,
    config: str | None,
    state: str | None,
    store: str | None,
    form: str,
    checks_blobs: bool | None = None,
) -> int:
    """Check the integrity of a daemon's state.

    This verifies the chain of commits and each event, and checks that replaying the event log reproduces the stored
    state. It then checks that the blob store has the logs, archived runs, code and artifacts that the database
    refers to. Nothing is modified.

    Pass the daemon's settings file, because the replay needs its limits. The daemon can keep running. The exit code is
    1 if any errors are found.
    """
    session.flags["state"] = state or ""
    overrides = {key: value for key, value in (("state_dir", state), ("store", store)) if value}
    settings = settings_of(session, config, overrides)
    if not (config or state):
        from ffd.cli.admin.selected_state import warn_of_other_state

        warn_of_other_state(session, settings)
    _require_existing_state(settings.daemon)
    from ffd.daemon import bootstrap  # slow import, deferred until the settings are validated

    errors = run_async(lambda: bootstrap.check(settings))
    if checks_blobs or (checks_blobs is None and not errors):
        errors += _check_blobs(settings, is_forced=bool(checks_blobs))
    if form == "json":
        output.write(output.encode({"state": settings.daemon.state_dir, "faults": errors}, indent=2) + "\n")
    else:
        output.write("".join(f"{terminal.cell(error)}\n" for error in errors))
        verdict = counted(len(errors), "error") if errors else "no errors found"
        daemon = settings.daemon
        location = daemon.state_dir if daemon.store == "sqlite" else f"{daemon.store} store"
        terminal.say(f"{location}: {verdict}")
    return exit_codes.FAILED if errors else exit_codes.OK


def _check_blobs(settings: Settings, *, is_forced: bool) -> list[str]:
    """Check the database against the blob store. A mere backup of the database refers to much that is elsewhere."""
    from ffd.daemon.backup.blob_check import check_references

    daemon = settings.daemon
    is_copy = daemon.store == "sqlite" and not any(
        Path(daemon.state_dir, name).exists() for name in ("runs", "token.key")
    )
    if is_copy and not is_forced:
        terminal.say(
            "the blob store was not checked, because this is a copy of the database; to check it, pass --blobs"
        )
        return []
    try:
        report = run_async(lambda: check_references(settings))
    except FfdError as error:
        return [f"cannot check the blob store: {error.message}"]
    if report.is_skipped and is_forced:
        return [f"cannot check the blob store: {report.summary}"]
    if report.is_skipped:
        terminal.say(f"the blob store was not checked: {report.summary}")
    return report.problems


def _require_existing_state(daemon: DaemonSettings) -> None:
    """Raise `Refusal` if the state directory or its SQLite database does not exist.

    Opening a missing store would create an empty one that passes the check. A backup with the wrong file name would
    then appear valid without having been read.
    """
    directory = Path(daemon.state_dir)
    if not exists(directory):
        raise Refusal(
            f"state directory {directory} not found", code="not_found", hint="specify the directory with --state"
        )
    if daemon.store == "sqlite" and not exists(directory / "ffd.db"):
        hint = "set --state to the directory that contains the database; a backup must also be named ffd.db"
        raise Refusal(f"ffd.db not found in {directory}", code="not_found", hint=hint)
