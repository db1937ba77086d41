"""The `ffd config` commands, which show settings, and the `ffd ctx` commands, which manage connection contexts."""

import sys
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from ffd.cli import output
from ffd.cli.output import Column
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.display import terminal
from ffd.errors import Refusal, WrongSettings
from ffd.portable import contexts
from ffd.portable.addresses import canonical_address

if TYPE_CHECKING:
    from ffd.host.config.settings import Settings

MAX_TOKEN_CHARS = contexts.MAX_TOKEN_CHARS


class Setting(NamedTuple):
    """One row in the output of `ffd config view`."""

    key: str
    value: str
    origin: str


@click.group()
def config() -> None:
    """Show client and daemon settings."""


@config.command(cls=ClientCommand)
@click.option("--origin", is_flag=True, help="Show where each value comes from.")
@output.output_option
@pass_session
def view(session: Session, origin: bool, form: str) -> None:
    """Show the effective client settings.

    Settings come from flags, FFD_* environment variables, ./.ffd/config.toml, the current context and built-in
    defaults. Tokens are never printed.
    """
    from ffd.portable.credentials import LoginFile, token_file

    resolved = session.config
    if token_file():
        resolved = resolved._replace(token=contexts.Value("file", f"environment FFD_TOKEN_FILE ({token_file()})"))
    if not resolved.token and (login_path := LoginFile(resolved.address.text).path).exists():
        resolved = resolved._replace(token=contexts.Value("saved", f"ffd login ({login_path})"))
    rows = [
        Setting(key, _redact_token(key, value.text), value.origin if value else "")
        for key, value in zip(resolved._fields, resolved, strict=True)
    ]
    if form in ("json", "jsonl", "yaml"):
        data = {row.key: {"value": row.value, "origin": row.origin} if origin else row.value for row in rows}
        output.emit_object(data, form, str, "")
        return
    columns = [Column("KEY", lambda row: row.key), Column("VALUE", lambda row: row.value)]
    if origin or form == "wide":
        columns.append(Column("ORIGIN", lambda row: row.origin))
    output.emit_list(rows, columns, form, lambda row: str(row.key))


@config.command(cls=ClientCommand)
@click.option("--config", "file", metavar="FILE", envvar="FFD_CONFIG", help="Path to the daemon's settings file.")
@click.option(
    "--check",
    type=click.Choice(["strict", "lenient"]),
    envvar="FFD_CONFIG_CHECK",  # The Helm chart sets this, because an older image would reject the option.
    help="List nothing, but also check the advertised addresses and load the plugins, as a starting daemon does."
    " With lenient, a plugin that cannot be loaded is only a warning.",
)
@output.output_option
def daemon(file: str | None, check: str | None, form: str) -> None:
    """Show all daemon settings and their origins.

    Each value comes from the --config file or is a default. The list includes the settings of installed plugins.
    Secrets are hidden. See config/ffd.toml for a description of each setting.
    """
    from ffd.cli.settings_file import read_settings, read_text
    from ffd.host.config import settings

    file_settings = settings.parse(read_text(file), file) if file else {}
    daemon_settings = read_settings(file)
    if check:
        _check_like_a_daemon(daemon_settings, is_lenient=check == "lenient")
        return
    rows = [
        {
            "setting": f"{table}.{name}",
            "value": value,
            "origin": file if name in file_settings.get(table, {}) else "default",
        }
        for table, values in settings.all_tables(daemon_settings).items()
        for name, value in settings.redacted(values).items()
        if f"{table}.{name}" not in settings.COMMAND_LINE_ONLY
    ]
    columns = [
        Column("SETTING", lambda row: str(row["setting"])),
        Column("VALUE", lambda row: output.encode(row["value"])),
        Column("ORIGIN", lambda row: str(row["origin"])),
    ]
    output.emit_list(rows, columns, form, lambda row: str(row["setting"]))


def _check_like_a_daemon(settings: Settings, *, is_lenient: bool) -> None:
    """Repeat those checks of a starting daemon that need none of its files, variables or servers."""
    from ffd.daemon.bootstrap import check_runtime
    from ffd.plugins import registry
    from ffd.plugins.sinks.loader import load_sink_types
    from ffd.protocol.advertised import advertised_address

    for name in ("advertise", "advertise_to_tasks", "advertise_to_clients"):
        advertised_address(getattr(settings.daemon, name), f"daemon.{name}")
    try:
        registry.find("runtime", settings.daemon.runtime)
        registry.find("store", settings.daemon.store)
        load_sink_types(settings.of_plugin("export"))
    except WrongSettings as error:
        if not is_lenient:
            raise
        terminal.say(f"warning: {error.message}; the daemon will not start unless its own environment has this plugin")
        if error.hint:
            terminal.say(f"hint: {error.hint}")
    else:
        check_runtime(settings)


def _redact_token(key: str, text: str) -> str:
    return "(set)" if key == "token" and text else text


# --------------------------------------------------------------------------------------------------------- contexts


@click.group()
def ctx() -> None:
    """Manage contexts (saved daemon connections).

    A context stores a daemon's address under a name, with an optional project and token.
    """


@ctx.command("ls")
@output.output_option
def ls(form: str) -> None:
    """List contexts. An asterisk marks the current context."""
    file = contexts.read_user_file()
    rows: list[dict[str, Any]] = [
        {
            "name": name,
            "current": name == file.current,
            "address": values.get("address", ""),
            "project": values.get("project", ""),
            "token": _redact_token("token", values.get("token", "")),
        }
        for name, values in sorted(file.contexts.items())
    ]
    columns = [
        Column("CURRENT", lambda row: "*" if row["current"] else ""),
        Column("NAME", lambda row: str(row["name"])),
        Column("ADDRESS", lambda row: str(row["address"])),
        Column("PROJECT", lambda row: str(row["project"])),
        Column("TOKEN", lambda row: str(row["token"]), wide=True),
    ]
    output.emit_list(
        rows, columns, form, lambda row: str(row["name"]), "no saved contexts; create one with `ffd ctx set`"
    )


@ctx.command("use")
@click.argument("name")
def use(name: str) -> None:
    """Switch to a context.

    Pass "" as NAME to unset the current context.
    """
    file = contexts.read_user_file()
    if name and name not in file.contexts:
        raise Refusal(f'context "{name}" not found', code="not_found", hint="run `ffd ctx ls` to list contexts")
    contexts.write_user_file(file._replace(current=name))


@ctx.command("set")
@click.argument("name")
@click.option("--address", "where", metavar="ADDR", default=None, help="Address of the daemon.")
@click.option(
    "--project", metavar="PROJECT", default=None, help='Default project for this context. Pass "" to unset it.'
)
@click.option(
    "--token-stdin", is_flag=True, help="Read the token from stdin, so that it is not visible in the process list."
)
def set_(name: str, where: str | None, project: str | None, token_stdin: bool) -> None:
    """Create or update a context.

    Settings that you omit keep their current values, but a new address removes the token.
    """
    if contexts.CONTEXT_NAME.fullmatch(name) is None:
        raise click.BadParameter("expected letters, digits, dots, hyphens and underscores", param_hint="NAME")
    file = contexts.read_user_file()
    saved = file.contexts.get(name, {})
    values = dict(saved)
    if where is not None:
        from ffd.protocol.address import parse_address

        values["address"] = str(parse_address(where))
    if project is not None:
        values["project"] = project
    if token_stdin:
        values["token"] = contexts.check_token(sys.stdin.read(2 * MAX_TOKEN_CHARS))
    if "address" not in values:
        raise click.UsageError("a new context requires --address")
    has_moved = canonical_address(values["address"]) != canonical_address(saved.get("address", ""))
    drops_token = has_moved and "token" in saved and not token_stdin
    if drops_token:
        del values["token"]
    validated = {key: contexts.check_text(key, value) for key, value in values.items() if value}
    contexts.write_user_file(file._replace(contexts={**file.contexts, name: validated}, current=file.current or name))
    if drops_token:
        terminal.say(f"removed the old address's token; to save one, run `ffd ctx set {name} --token-stdin`")


@ctx.command("rm")
@click.argument("name")
def rm(name: str) -> None:
    """Remove a saved connection (context), including its token."""
    file = contexts.read_user_file()
    if name not in file.contexts:
        raise Refusal(f'context "{name}" not found', code="not_found", hint="run `ffd ctx ls` to list contexts")
    remaining = {key: values for key, values in file.contexts.items() if key != name}
    contexts.write_user_file(contexts.UserFile("" if file.current == name else file.current, remaining))
    terminal.say(f"context {name} removed")
