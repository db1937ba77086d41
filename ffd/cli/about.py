"""The verbs `version`, `whoami` and `completion`."""

from __future__ import annotations

import platform
import sys

import click

from ffd import __version__
from ffd.cli import output
from ffd.cli.session import Session, Verb, pass_session
from ffd.core.storage_format import FORMAT
from ffd.view import terminal

SHELLS = ("bash", "zsh", "fish")
VARIABLE = "_FFD_COMPLETE"


@click.command()
@output.object_option
def version(form: str) -> None:
    """Print the version of this client and its storage format. `ffd daemon status` shows the daemon's version."""
    page = {
        "version": __version__,
        "storage_format": FORMAT,
        "python": platform.python_version(),
        "platform": sys.platform,
    }
    output.emit_object(page, form, lambda: f"ffd {__version__} (storage format {FORMAT})\n", __version__)


@click.command(cls=Verb)
@output.object_option
@pass_session
def whoami(session: Session, form: str) -> None:
    """Show your user, permissions and projects at the daemon."""
    caller = session.call(lambda client: client.whoami())
    projects = ["all projects" if one == "*" else f"{one} and below" for one in caller.projects]
    rows = [
        ("Name", caller.name),
        ("May", ", ".join(caller.permissions) or "nothing but this"),
        (
            "In",
            ", ".join(projects) or "no project",
        ),
        ("Groups", ", ".join(caller.groups)),
    ]
    width = max(len(key) for key, value in rows if value) + 2
    text = "".join(f"{key + ':':<{width}}{terminal.cell(value)}\n" for key, value in rows if value)
    output.emit_object(caller, form, lambda: text, caller.name)


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print a completion script. For bash: eval "$(ffd completion bash)" in ~/.bashrc."""
    from click.shell_completion import get_completion_class

    kind = get_completion_class(shell)
    if kind is None:
        raise click.UsageError(f"no completion for {shell}")
    output.write(kind(ctx.find_root().command, {}, "ffd", VARIABLE).source() + "\n")
