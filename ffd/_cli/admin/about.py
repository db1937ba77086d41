"""The `ffd version`, `ffd whoami` and `ffd completion` commands."""

from __future__ import annotations

import platform
import sys

import click

from ffd import __version__
from ffd._cli import output
from ffd._cli.session import ClientCommand, Session, pass_session
from ffd._host import installation
from ffd._view import terminal
from ffd._view.user_label import user_label
from ffd.core._storage_format import FORMAT

SHELLS = ("bash", "zsh", "fish")
COMPLETION_ENV_VAR = "_FFD_COMPLETE"


@click.command()
@output.object_option
def version(form: str) -> None:
    """Print the version of this client, its storage format, and whether its core is compiled.

    To see the daemon's version, run `ffd daemon status`.
    """
    page = {
        "version": __version__,
        "storage_format": FORMAT,
        "python": platform.python_version(),
        "platform": sys.platform,
        "compiled": installation.is_core_compiled(),
        "bundle_dir": installation.bundle_dir(),
    }
    core = "compiled core" if page["compiled"] else "plain Python core"
    output.emit_object(page, form, lambda: f"ffd {__version__} (storage format {FORMAT}), {core}\n", __version__)


@click.command(cls=ClientCommand)
@output.object_option
@pass_session
def whoami(session: Session, form: str) -> None:
    """Show your user name, permissions, projects and groups."""
    caller = session.call(lambda client: client.whoami())
    projects = ["all projects" if project == "*" else f"{project} and below" for project in caller.projects]
    access = [
        ("Role", f"{role.role} in {'all projects' if role.project == '*' else role.project}, from {role.source}")
        for role in caller.roles
    ] or [("Permissions", ", ".join(caller.permissions) or "none"), ("Projects", ", ".join(projects) or "none")]
    rows = [("Name", user_label(caller.name, caller.display_name)), *access, ("Groups", ", ".join(caller.groups))]
    width = max(len(key) for key, value in rows if value) + 2
    text = "".join(f"{key + ':':<{width}}{terminal.cell(value)}\n" for key, value in rows if value)
    output.emit_object(caller, form, lambda: text, caller.name)
    for warning in caller.warnings:
        terminal.say(f"warning: {warning}")
    if caller.partial:
        terminal.say("note: this daemon is not the leader, so roles from `ffd role grant` are not shown")


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print a shell completion script.

    To enable completion in bash, add this line to ~/.bashrc:

    \b
      eval "$(ffd completion bash)"
    """
    from click.shell_completion import get_completion_class

    completion_class = get_completion_class(shell)
    if completion_class is None:
        raise click.UsageError(f"shell completion is not available for {shell}")
    output.write(completion_class(ctx.find_root().command, {}, "ffd", COMPLETION_ENV_VAR).source() + "\n")
