"""The `ffd stack` command, which prints the Python stacks of a running task."""

import sys
from functools import partial
from typing import TYPE_CHECKING

import click

from ffd.cli import output
from ffd.cli.refs import ROLE_PATTERN, TARGET, Target, with_rank
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.display import terminal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.protocol.stack_shapes import StackReport


@click.command(cls=ClientCommand)
@click.argument("target", metavar="REF/TASK", type=TARGET)
@click.option("--rank", type=click.IntRange(0, 1 << 30), metavar="N", help="Only this replica of a gang. Default: all.")
@ROLE_PATTERN
@click.option("--full", "is_full", is_flag=True, help="Show all groups, and all frames of child processes and threads.")
@output.object_option
@pass_session
def stack(session: Session, target: Target, rank: int | None, is_full: bool, form: str, role: str = "") -> None:
    """Print the Python stack of each rank of a running task.

    Equal stacks are grouped, and the ranks that differ from the majority come last. The task keeps running. A
    colleague's run needs the `exec` permission.

    \b
      ffd stack llm/train            all ranks
      ffd stack llm/train --rank 3   only replica 3
      ffd stack 'llm/eval[2]'        one item of a fan-out
    """
    from ffd.protocol.stack_text import format_report

    async def fetch(client: Client) -> StackReport:
        ref = await with_rank(client, target, rank, role)
        return await client.stacks(
            ref.workflow, ref.task, item=ref.item, attempt=ref.attempt, replica=ref.rank, role=role
        )

    report = session.call(fetch)
    highlight = partial(terminal.paint, state="warn", on=terminal.use_color(sys.stdout))
    output.emit_object(report, form, lambda: format_report(report, is_full=is_full, highlight=highlight), report.ref)
