"""The `ffd backup` and `ffd restore` commands, which work on a daemon's files and database."""

import errno
import os
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import click

from ffd.cli import exit_codes, output
from ffd.cli.daemon_settings import settings_of
from ffd.cli.session import Session, pass_session, run_async
from ffd.core.text import counted
from ffd.display import terminal
from ffd.errors import PluginError, Refusal

if TYPE_CHECKING:
    from ffd.daemon.backup.database import Contents
    from ffd.daemon.backup.layout import Manifest
    from ffd.daemon.backup.repository import Repository
    from ffd.host.config.settings import Settings


config_option = click.option(
    "--config", metavar="FILE", envvar="FFD_CONFIG", help="Path to the daemon's settings file."
)
state_option = click.option("--state", metavar="DIR", help="The daemon's state directory.")
name_option = click.option("--name", metavar="NAME", default="", help="The backup to use, instead of the newest one.")
form_option = output.format_option("text", "json")


@click.group()
def backup() -> None:
    """Back up the daemon's state, and check a backup."""


@backup.command()
@click.argument("destination", metavar="DEST")
@config_option
@state_option
@click.option("--include-keys", is_flag=True, help="Include the keys for stored secrets and task tokens.")
@click.option("--full", is_flag=True, help="Copy everything again, and share no data with earlier backups.")
@click.option("--no-blobs", is_flag=True, help="Do not read the blob store. The previous backup's blobs are kept.")
@form_option
@pass_session
def create(
    session: Session, destination: str, config: str | None, state: str | None, include_keys: bool, full: bool,
    form: str, no_blobs: bool = False,
) -> None:  # fmt: skip
    """Back up the database, the logs and the blob store.

    DEST is a directory or an s3://, gs:// or az:// URL. It can hold many backups, and only what is new since the
    previous one is copied. The daemon can keep running. Run this command on its machine, with its settings file.
    """
    from ffd.daemon.backup.create import create

    settings = _settings(session, config, state)
    options = {"include_keys": include_keys, "is_full": full, "omits_blobs": no_blobs}
    made = _run(settings, destination, lambda to: create(settings, to, **options))
    total = sum(piece.size for entry in made.entries.values() for piece in entry.pieces)
    blobs, files = (
        sum(entry.kind == "file" and path.startswith(prefix) for path, entry in made.entries.items())
        for prefix in (b"blobs/", b"runs/")
    )
    lines = [
        f"created the backup {made.manifest.name} in {destination}",
        f"it has {_workflows(made.contents)}, {counted(files, 'file')} and {counted(blobs, 'blob')}",
        f"wrote {terminal.size(made.written_bytes)} for {terminal.size(total)} of data",
        *([f"freed {terminal.size(made.freed_bytes)} that no backup needs"] if made.freed_bytes else []),
    ]
    fields = {"files": files, "blobs": blobs, "bytes": total, "written_bytes": made.written_bytes}
    _report(form, made.manifest, lines, made.warnings, workflows=len(made.contents.workflows), **fields)


@backup.command()
@click.argument("source")
@config_option
@name_option
@form_option
@pass_session
def verify(session: Session, source: str, config: str | None, name: str, form: str) -> int:
    """Check that a backup can be restored.

    This reads every byte of the newest backup in SOURCE, and checks its database and its blobs as `ffd fsck` does.
    Nothing is modified. The exit code is 1 if any errors are found.
    """
    from ffd.daemon.backup.verify import verify

    settings = settings_of(session, config, {})
    manifest, problems = _run(settings, source, lambda repository: verify(repository, name, settings.limits))
    subject = f"the backup {manifest.name} of {terminal.timestamp(manifest.created_at_ms)}" if manifest else source
    verdict = counted(len(problems), "error") if problems else "no errors found"
    _report(form, manifest, [*problems, f"{subject}: {verdict}"], [], faults=problems)
    return exit_codes.FAILED if problems else exit_codes.OK


@click.command()
@click.argument("source")
@config_option
@state_option
@name_option
@click.option("--replace", is_flag=True, help="Replace an existing state. The old database and files are moved aside.")
@click.option("--blobs-only", is_flag=True, help="Only add the objects that the blob store lacks.")
@click.option("--skip-damaged", is_flag=True, help="Leave out damaged files, and exit with 1 if there are any.")
@form_option
@pass_session
def restore(
    session: Session, source: str, config: str | None, state: str | None, name: str, replace: bool, blobs_only: bool,
    skip_damaged: bool, form: str,
) -> int:  # fmt: skip
    """Restore the daemon's state from a backup.

    This restores the newest backup in SOURCE to the places that the settings file names, and reports what was lost.
    Stop the daemons first, unless you pass --blobs-only. If the command is interrupted, run it again.
    """
    from ffd.daemon.backup.restore import restore, restore_blobs

    settings = _settings(session, config, state)
    options = {"replace": replace, "skip_damaged": skip_damaged}
    if blobs_only:
        count, skipped = _run(settings, source, lambda repository: restore_blobs(settings, repository, name, **options))
        _report(form, None, [f"restored {counted(count, 'blob')}"], skipped, blobs=count)
        return exit_codes.FAILED if skipped else exit_codes.OK
    done = _run(settings, source, lambda repository: restore(settings, repository, name, **options))
    manifest, unfinished = done.manifest, sum(at_ms is None for at_ms in done.contents.ended_at_ms.values())
    lines = [
        f"restored the backup {manifest.name} with {_workflows(done.contents)}",
        f"wrote {counted(done.files_count, 'file')} and {counted(done.blobs_count, 'blob')}",
        f"the state directory is {os.path.abspath(settings.daemon.state_dir)}",
        f"all changes after {terminal.timestamp(manifest.created_at_ms)} are lost",
        *done.losses,
        *([f"{counted(unfinished, 'unfinished run')} will continue when a daemon starts"] if unfinished else []),
        *(f"what was replaced is in {path}; delete it when you no longer need it" for path in done.kept),
    ]
    fields = {"files": done.files_count, "blobs": done.blobs_count, "kept": list(map(str, done.kept))}
    _report(form, manifest, lines, done.warnings, workflows=len(done.contents.workflows), losses=done.losses, **fields)
    return exit_codes.FAILED if done.skipped_count else exit_codes.OK


def _settings(session: Session, config: str | None, state: str | None) -> Settings:
    from ffd.cli.admin.selected_state import require_selected_state

    session.flags["state"] = state or ""
    settings = settings_of(session, config, {"state_dir": state} if state else {})
    if not (config or state):
        require_selected_state(session, settings)
    return settings


def _run[T](settings: Settings, location: str, work: Callable[[Repository], Awaitable[T]]) -> T:
    """Run `work` on a backup location, and convert the errors of the file system."""
    from ffd.daemon.backup.repository import Repository

    try:
        return run_async(lambda: work(Repository(location, settings.of_plugin("backup"))))
    except OSError as error:
        path = error.filename2 or error.filename  # the target of a copy, rather than its source
        place = os.fsdecode(path) if isinstance(path, str | bytes | os.PathLike) else settings.daemon.state_dir
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            hint = "free some space, and run the command again"
            raise Refusal(f"no space is left for {place}", code="storage_full", hint=hint) from None
        hint = "run the command as the daemon's user" if isinstance(error, PermissionError) else ""
        raise PluginError(f"{place}: {error.strerror}", hint=hint) from None


def _workflows(contents: Contents) -> str:
    archived = len(contents.archived - contents.ended_at_ms.keys())
    return counted(len(contents.workflows), "run") + (f" ({archived} archived)" if archived else "")


def _report(form: str, manifest: Manifest | None, lines: list[str], warnings: list[str], **fields: Any) -> None:
    """Print the result, followed by the backup's source and what it leaves out."""
    if form == "json":
        names = ("name", "created_at_ms", "commit", "source", "omitted") if manifest else ()
        result = {**{name: getattr(manifest, name) for name in names}, **fields, "warnings": warnings}
        output.write(output.encode(result, indent=2) + "\n")
        return
    source = [f"the backup was made from {manifest.source}"] if manifest and manifest.source else []
    omitted = ["not in the backup:", *(f"  {each}" for each in manifest.omitted)] if manifest else []
    output.write("".join(f"{terminal.cell(line)}\n" for line in (*lines, *source, *omitted)))
    for warning in warnings:
        terminal.say(f"warning: {warning}")
