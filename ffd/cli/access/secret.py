"""The `ffd secret` commands."""

import sys
from datetime import datetime
from typing import TYPE_CHECKING

import click

from ffd.cli import output
from ffd.cli.output import Column
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.core.text import counted
from ffd.display import terminal
from ffd.display.user_label import user_label
from ffd.errors import Refusal

if TYPE_CHECKING:
    from ffd.protocol.secret_shapes import SecretPage

NAME = click.argument("name", metavar="NAME/KEY")
TERMINAL_LINE_BYTES = 4_095  # Linux drops the rest of a longer line


@click.group()
def secret() -> None:
    """Store secrets for the tasks of a project, or only for your own.

    Tasks receive them through the `secrets` field. None of these commands shows a value.
    """


@secret.command("set", cls=ClientCommand, context_settings={"allow_extra_args": True})
@NAME
@click.option("--mine", is_flag=True, help="Store a personal secret, which your runs get in place of the project's.")
@click.option("-y", "--yes", is_flag=True, help="Replace the project's secret even if another user has set it.")
@pass_session
def set_(session: Session, name: str, mine: bool, yes: bool) -> None:
    """Create or replace a secret. The value comes from standard input, or from a hidden prompt.

    \b
      ffd secret set wandb/api-key
      ffd secret set env/HF_TOKEN --mine
      ffd secret set git/key --project research/llm < deploy_key
    """
    if click.get_current_context().args or "=" in name:
        raise click.UsageError(
            "pass the value on standard input or at the prompt; arguments show in `ps` and the shell's history"
        )
    value = _read_value(session)
    page = session.change(lambda client: client.set_secret(name, value, mine=mine, force=yes), may_create=True)
    for warning in page.warnings:
        terminal.say(f"warning: {warning}")
    output.write(terminal.cell(f"stored {_described(page)} in project {page.project}") + "\n")


def _described(page: SecretPage) -> str:
    return f"the personal secret {page.name} of {page.owner}" if page.owner else f"the secret {page.name}"


def _read_value(session: Session) -> str:
    from ffd.plugins.secrets.values import value_of
    from ffd.protocol.secret_shapes import SECRET_BYTES

    from_file = "pass the value on standard input: ffd secret set NAME/KEY < FILE"
    if sys.stdin is None or (sys.stdin.isatty() and not session.may_ask()):
        raise click.UsageError(from_file)
    try:
        if sys.stdin.isatty():
            data = click.prompt("Value (one line, hidden)", hide_input=True, err=True).encode()
            if len(data) >= TERMINAL_LINE_BYTES or data.startswith(b"-----BEGIN") or data.strip() == b"{":
                raise click.UsageError(f"the prompt takes only one short line; {from_file}")
        else:
            data = sys.stdin.buffer.read(2 * SECRET_BYTES)  # leave room for the line ends that `value_of` removes
            if sys.stdin.buffer.read(1):
                raise Refusal(f"the value exceeds the size limit for a secret ({SECRET_BYTES:,} bytes)", field="value")
        return value_of(data)
    except UnicodeError:
        raise Refusal("the value is not UTF-8 text", field="value", hint="encode binary data with base64") from None


@secret.command(cls=ClientCommand)
@click.option("--mine", is_flag=True, help="List only your personal secrets.")
@output.output_option
@pass_session
def ls(session: Session, mine: bool, form: str) -> None:
    """List the stored secrets that you can see, without their values."""
    pages = session.read(lambda client: client.secrets(session.config.project.text, mine=mine))
    columns = [
        Column("PROJECT", lambda page: page.project),
        Column("NAME", lambda page: page.name),
        Column("FOR", lambda page: page.owner or "everyone"),
        Column("UPDATED", lambda page: f"{datetime.fromtimestamp(page.updated_at_ms / 1000):%Y-%m-%d %H:%M:%S}"),
        Column("BY", lambda page: user_label(page.updated_by, page.updated_by_display_name)),
        Column("KEY ID", lambda page: page.key_id, wide=True),
    ]
    output.emit_list(pages, columns, form, lambda page: page.name, "no secrets; store one with `ffd secret set`")
    for problem in dict.fromkeys(page.problem for page in pages if page.problem):
        terminal.say(f"warning: {problem}")


@secret.command(cls=ClientCommand)
@NAME
@click.option("--mine", is_flag=True, help="Delete your personal secret.")
@click.option("--user", default="", metavar="NAME", help="Delete this user's personal secret. Needs a project's admin.")
@click.option("-y", "--yes", is_flag=True, help="Delete the project's secret even if another user has set it.")
@pass_session
def rm(session: Session, name: str, mine: bool, user: str, yes: bool) -> None:
    """Delete a secret. Running tasks keep the value that they have."""
    page = session.change(lambda client: client.remove_secret(name, mine=mine, user=user, force=yes), may_create=True)
    output.write(terminal.cell(f"deleted {_described(page)} from project {page.project}") + "\n")


@secret.command(cls=ClientCommand)
@pass_session
def rotate(session: Session) -> None:
    """Re-encrypt all secrets with a new key.

    If daemon.secret_keys_file is set, put the new key on its first line beforehand. Otherwise, ffd generates the key.
    """
    result = session.change(lambda client: client.rotate_secret_key(), may_create=True)
    output.write(f"re-encrypted {counted(result.reencrypted_count, 'secret')} with the key {result.key_id}\n")
    if result.unreadable_count:
        raise Refusal(
            f"could not decrypt {counted(result.unreadable_count, 'secret')}, so keep all old keys for now",
            code="conflict",
            hint="run `ffd secret ls` for the reasons",
        )
    terminal.say(f"back up {result.key_file}; only older backups of the store need the keys after its first line")
