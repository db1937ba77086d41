"""The `ffd version` and `ffd completion` commands."""

import platform
import sys

import click

from ffd import __version__
from ffd.cli import output
from ffd.core.storage_format import FORMAT
from ffd.host import installation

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


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print a shell completion script.

    It completes commands, options and the names of runs. To enable it in bash, add this line to ~/.bashrc:

    \b
      eval "$(ffd completion bash)"
    """
    from click.shell_completion import get_completion_class

    completion_class = get_completion_class(shell)
    if completion_class is None:
        raise click.UsageError(f"shell completion is not available for {shell}")
    output.write(completion_class(ctx.find_root().command, {}, "ffd", COMPLETION_ENV_VAR).source() + "\n")
