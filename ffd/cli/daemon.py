"""The verbs `daemon run|status|stop|token`. `run` builds the settings; the daemon itself is `ffd.daemon`'s."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ffd import contexts
from ffd.cli import output
from ffd.cli.session import Session, Verb, pass_session, run_async
from ffd.errors import Refusal
from ffd.view import terminal

if TYPE_CHECKING:
    from ffd.core.pages import DaemonPage
    from ffd.plugins.ports import Permission
    from ffd.settings import Settings

PERMISSIONS = ("read", "write", "operate", "admin")


@click.group()
def daemon() -> None:
    """Run, inspect and stop the daemon."""


@daemon.command()
@click.option(
    "--config", metavar="FILE", envvar="FFD_CONFIG", help="Settings file; config/ffd.toml lists all settings."
)
@click.option("--state", metavar="DIR", help="Directory for the saved state.")
@click.option(
    "--listen", metavar="ADDR", multiple=True, help="unix:PATH, grpc://HOST:PORT, grpcs://HOST:PORT; repeatable."
)
@click.option("--http", metavar="ADDR", multiple=True, help="http://HOST:PORT or https://HOST:PORT; repeatable.")
@click.option("--advertise-to-clients", metavar="ADDR", help="Where the other head nodes send clients while it leads.")
@click.option("--runtime", metavar="NAME", help="local, kubernetes or virtual.")
@click.option("--store", metavar="NAME", help="sqlite, postgres or memory.")
@click.option("--pretend", metavar="NxG:MODEL", help="Simulate GPU nodes, e.g. 16x8:H100 or 16x8:H100,4x8:A100.")
@click.option("--accept-loss", is_flag=True, help="Start although part of the saved state was lost.")
@pass_session
def run(
    session: Session,
    config: str | None,
    state: str | None,
    listen: tuple[str, ...],
    http: tuple[str, ...],
    advertise_to_clients: str | None,
    runtime: str | None,
    store: str | None,
    pretend: str | None,
    accept_loss: bool,
) -> int:
    """Run a daemon until it is stopped. TERM, ctrl+c and `ffd daemon stop` do that; running tasks
    continue without it.

    Flags win over --config. With neither --listen nor daemon.listen it listens on the user's own socket, or where a
    state directory was named on ffd.sock in that (FFD_STATE=DIR leads the other verbs there).
    """
    session.flags["state"] = state or ""
    given = {
        "state_dir": state,
        "listen": listen,
        "http": http,
        "advertise_to_clients": advertise_to_clients,
        "runtime": runtime,
        "store": store,
        "pretend": pretend,
        "accept_loss": accept_loss,
    }
    settings = settings_of(session, config, {key: value for key, value in given.items() if value})
    from ffd.daemon import bootstrap  # heavy: only once the settings are right

    return run_async(lambda: bootstrap.run(settings))


def settings_of(session: Session, config: str | None, given: dict[str, Any]) -> Settings:
    """Settings of the file, with what was given on the command line over them, and with nothing left to guess."""
    import msgspec

    from ffd.contexts import state_address

    loaded = read_settings(config)
    known = msgspec.structs.replace(loaded.daemon, **given)
    state = session.config.state
    is_named = bool(known.state_dir) or state.origin != contexts.BUILT_IN
    known = msgspec.structs.replace(known, state_dir=known.state_dir or state.text)
    if not known.listen:
        own = state_address(known.state_dir) if is_named else contexts.own_address()
        known = msgspec.structs.replace(known, listen=(own,))
    return msgspec.structs.replace(loaded, daemon=known)


def read_settings(config: str | None) -> Settings:
    """Settings of a file; those that are built in without one."""
    from ffd import settings

    return settings.load(read_text(config), config) if config else settings.Settings()


def read_text(path: str) -> str:
    """A file that was named on the command line."""
    try:
        return Path(path).read_text(encoding="utf-8")
    except UnicodeDecodeError:
        raise Refusal(f"{path}: the text is not UTF-8", hint="save the file as UTF-8", field="--config") from None
    except OSError as error:
        raise Refusal(f"{path}: {error.strerror or error}", field="--config") from None


@daemon.command(cls=Verb)
@output.object_option
@pass_session
def status(session: Session, form: str) -> None:
    """Show the daemon's role, store, runtime and load."""
    page = session.call(lambda client: client.status())
    output.emit_object(page, form, lambda: _text(page, session.config.address.text), session.config.address.text)


def _text(page: DaemonPage, where: str) -> str:
    since = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(page.started_at_ms / 1000)) if page.started_at_ms else ""
    leads = page.role == "leader"  # the others know nothing of the work
    rows = [
        ("Daemon", f"ffd {page.version} at {where}"),
        ("Role", f"{page.role}, epoch {page.epoch}"),
        ("Leader", page.leader_address),
        ("Runtime", page.runtime),
        ("Store", f"{page.store}, commit {page.commit_number}" if leads else page.store),
        ("Process", f"{page.pid}, since {since}" if page.pid else ""),
        ("Workflows", f"{page.workflow_count} live" if leads else ""),
        ("Items", f"{page.ready_count} ready, {page.running_count} running" if leads else ""),
        ("Degraded", page.degraded),
    ]
    return "".join(f"{key + ':':<12}{terminal.cell(text)}\n" for key, text in rows if text)


@daemon.command(cls=Verb)
@pass_session
def stop(session: Session) -> None:
    """Stop the daemon. Running tasks continue; the next daemon takes them over."""
    session.call(lambda client: client.stop_daemon())
    terminal.say("the daemon is stopping; running tasks continue")


@daemon.command()
@click.argument("name")
@click.option(
    "--project",
    "projects",
    metavar="PROJECT",
    multiple=True,
    help='Access to this project and those below it; "*" = all. Repeatable.',
)
@click.option(
    "--permission",
    "permissions",
    multiple=True,
    type=click.Choice(PERMISSIONS),
    help="What it allows there: read; write (workflows, the default); operate (nodes); admin (everything). Repeatable.",
)
@click.option("--admin", is_flag=True, help="Short for --permission admin.")
@click.option(
    "--group",
    "groups",
    metavar="GROUP",
    multiple=True,
    help="Member of this group: see `approve` in workflow files. Repeatable.",
)
@click.option("--config", metavar="FILE", envvar="FFD_CONFIG", help="The daemon's settings.")
def token(
    name: str,
    projects: tuple[str, ...],
    permissions: tuple[Permission, ...],
    admin: bool,
    groups: tuple[str, ...],
    config: str | None,
) -> None:
    """Create a bearer token and print it; it is not stored anywhere. A running daemon accepts it at once.

    Its hash goes into daemon.tokens_file; once it is removed there, the token is worth nothing. Run this as the
    daemon's user. Without --project and --admin it shows the cluster and the daemon's metrics, and no workflow.
    """
    path = read_settings(config).daemon.tokens_file
    if not path:
        raise Refusal("the settings have no daemon.tokens_file", field="--config", hint="set it, also for the daemon")
    from ffd.plugins.auth.tokens import add_token

    output.write(add_token(Path(path), name, projects, admin, permissions, groups) + "\n")
