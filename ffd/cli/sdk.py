"""The verb `sdk`: the SDK as a folder of its own, for programs whose environment has no ffd.

The folder needs nothing but Python 3.9. Never here: what the SDK does (`ffd.sdk`).
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import click

from ffd import __version__
from ffd.cli import output
from ffd.errors import Refusal
from ffd.sdk_files import LEFT_OUT as LEFT_OUT
from ffd.sdk_files import PARTS as PARTS
from ffd.sdk_files import sdk_files
from ffd.view import terminal

MARK = "COPY"  # a file that says what the folder is, so that it may be replaced


@click.command()
@click.option(
    "--copy", "directory", metavar="DIR", required=True, help="Create or update DIR/ffd, next to your program."
)
def sdk(directory: str) -> None:
    """Copy the Python SDK next to a program, for environments without ffd.

    `import ffd` then works there with Python 3.9 or newer and no other package. Print the folder's path."""
    target = Path(directory) / "ffd"
    if target.exists() and not (target / MARK).exists():
        hint = "choose another directory"
        raise Refusal(f"{target} exists and is not a copy of the SDK", code="conflict", hint=hint, field="--copy")
    fresh, old = (target.with_name(f".ffd.{kind}.{os.getpid()}") for kind in ("new", "old"))
    try:
        copy_to(fresh)
        if target.exists():
            target.rename(old)
        fresh.rename(target)
    except OSError as error:
        raise Refusal(f"cannot make {target}: {error.strerror or error}", field="--copy") from None
    finally:
        shutil.rmtree(fresh, ignore_errors=True)
        shutil.rmtree(old, ignore_errors=True)
    terminal.say("put this directory on PYTHONPATH, or your program next to the folder; then: import ffd")
    output.write(f"{terminal.cell(str(target))}\n")


def copy_to(folder: Path) -> None:
    """Make the folder, which is not there yet."""
    folder.mkdir(parents=True)
    for name, content in sdk_files().items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_bytes(content)
    (folder / MARK).write_text(f"The SDK of ffd {__version__}, made by `ffd sdk --copy`, which replaces it whole.\n")
