"""The `ffd sdk` command, which copies the standalone SDK for programs that run without ffd installed."""

import os
import shutil
from pathlib import Path

import click

from ffd import __version__
from ffd.cli import output
from ffd.display import terminal
from ffd.errors import Refusal
from ffd.host.sdk_files import sdk_files

MARK = "COPY"  # this file marks a directory as an SDK copy that is safe to replace


@click.command()
@click.option(
    "--copy",
    "directory",
    metavar="DIR",
    required=True,
    help="Copy the SDK to DIR/ffd. DIR is usually the directory that contains your program.",
)
def sdk(directory: str) -> None:
    """Copy the Python SDK for use in an environment without ffd.

    A program in DIR can then use `import ffd`. The copy requires Python 3.9 or newer and has no dependencies. The
    command prints the path of the copy.
    """
    target = Path(directory) / "ffd"
    if target.exists() and not (target / MARK).exists():
        hint = "choose another directory"
        raise Refusal(f"{target} exists and is not a copy of the SDK", code="conflict", hint=hint, field="--copy")
    staging, old = (target.with_name(f".ffd.{kind}.{os.getpid()}") for kind in ("new", "old"))
    try:
        copy_to(staging)
        if target.exists():
            target.rename(old)
        staging.rename(target)
    except OSError as error:
        raise Refusal(f"cannot create {target}: {error.strerror or error}", field="--copy") from None
    finally:
        shutil.rmtree(staging, ignore_errors=True)
        shutil.rmtree(old, ignore_errors=True)
    terminal.say("to use `import ffd`, put your program in the --copy directory or add that directory to PYTHONPATH")
    output.write(f"{terminal.cell(str(target))}\n")


def copy_to(folder: Path) -> None:
    """Create the directory `folder`, which must not exist yet, and write the SDK's files to it."""
    folder.mkdir(parents=True)
    for name, content in sdk_files().items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    (folder / MARK).write_text(
        f"The SDK of ffd {__version__}, created by `ffd sdk --copy`. Copying again replaces this whole directory.\n"
    )
