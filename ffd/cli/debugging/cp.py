"""The `ffd cp` command."""

import re
from typing import TYPE_CHECKING

import click

from ffd.cli import exit_codes, output, refs
from ffd.cli.debugging.exec import RANK, replica_of
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.display import terminal
from ffd.errors import Refusal
from ffd.sdk.results.artifact_download import ProgressBar

if TYPE_CHECKING:
    from ffd.cli.debugging.file_receiver import Copied
    from ffd.client.client import Client

_SOURCE = re.compile(r"([^:]+#\d+:\d+|[^:]+):(.*)", re.DOTALL)  # In `train#2:1:out`, the first colon precedes a rank.


@click.command("cp", cls=ClientCommand)
@click.argument("source", metavar="REF/TASK:PATH")
@click.argument("destination", metavar="[DEST]", default=".")
@click.option("--checkpoint", is_flag=True, help="PATH is relative to the checkpoint directory.")
@RANK
@refs.ROLE_PATTERN
@click.option("-f", "--force", is_flag=True, help="Replace an existing file or directory.")
@pass_session
def cp(
    session: Session, source: str, destination: str, checkpoint: bool, rank: int | None, force: bool, role: str = ""
) -> int:
    """Copy a file or directory from a task, and print the path of the copy.

    PATH must be in the working directory or the checkpoint directory of a running or ended attempt. An ended pod has
    only the latter. The default is the latest attempt, and TASK#N selects another. DEST is the path to create, or a
    directory to create the copy in. If a file changes while it is read, its copy gets the suffix .incomplete and the
    command fails. A colleague's run needs the `exec` permission.

    A copy is not a snapshot of one moment. It has at most 500,000 entries, and leaves out a pod's tokens and the
    daemon's own files. After `ffd run`, the command also works without a daemon, and then writes no audit entry.

    \b
      ffd cp llm.3/train:out/model.bin .
      ffd cp 'sweep/train[1]#2:logs' logs-2
      ffd cp --checkpoint llm.3/train:. checkpoints
    """
    from ffd.cli.debugging.file_receiver import copy_files  # slow import

    if (match := _SOURCE.fullmatch(source)) is None:
        hint = "expected a task and a path, such as llm.3/train:out/model.bin; files cannot be copied into a task"
        raise click.BadParameter(hint, param_hint="REF/TASK:PATH")
    if destination == "-":
        hint = "a copy cannot be written to standard output; for a file named -, write ./-"
        raise click.BadParameter(hint, param_hint="DEST")
    target, path, bar = refs.parse(match[1]), match[2] or ".", ProgressBar(terminal.cell(match[2]))
    if path.encode(errors="replace").decode() != path:
        raise click.BadParameter("the path is not valid UTF-8; copy its directory instead", param_hint="REF/TASK:PATH")

    async def work(client: Client) -> Copied:
        await refs.say_whose(client, target.workflow)
        replica = await replica_of(client, target, rank, role)
        try:
            return await copy_files(
                client, replica, path, destination, from_checkpoint=checkpoint, overwrite=force, progress=bar._count
            )
        except Refusal as error:
            if error.field != "destination":
                raise
            raise Refusal(error.message, code=error.code, hint="choose another DEST, or pass --force") from None
        finally:
            bar.close()

    copied = session.read(work)
    for warning in copied.warnings:
        terminal.say(f"warning: {terminal.cell(warning)}")
    output.write(f"{terminal.cell(copied.path)}\n")
    return 0 if copied.is_complete else exit_codes.FAILED
