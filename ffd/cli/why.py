"""The `ffd why` command, which explains the state of a workflow, task or item.

It prints the API's `Explain` response as a one-sentence answer followed by the supporting checks. The checks are
implemented in `ffd.core.explain.checks`.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from ffd.cli import output, refs
from ffd.cli.output import Column
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.core.model import TERMINAL
from ffd.view import formatting, terminal

if TYPE_CHECKING:
    from ffd.core.pages import Explain


@click.command(cls=ClientCommand)
@click.argument("target", type=refs.TARGET, metavar="REF")
@click.option("--all", "is_whole", is_flag=True, help="Show all scheduling checks, including those that pass.")
@click.option(
    "--what-if",
    "what_if",
    multiple=True,
    metavar="KEY=VALUE",
    help="Show whether a change would let the task start, without applying it. Repeat to combine changes. "
    "Supported changes: "
    "quota.RESOURCE=+N, gang.replicas=N, gang.min=N, topology=any|preferred|LEVEL, gpu_type=A|B, gpus=N, priority=N, "
    "nodes=+2x8:H100, uncordon=NODE.",
)
@output.object_option
@pass_session
def why(session: Session, target: refs.Target, is_whole: bool, what_if: tuple[str, ...], form: str) -> None:
    """Explain why a workflow, task or item is waiting, or why it ended."""
    page = session.read(lambda client: client.why(target.workflow, target.task, target.item, what_if))
    output.emit_object(page, form, lambda: text(page, is_whole), page.subject)


def text(page: Explain, is_whole: bool = True) -> str:
    """Format an explanation as human-readable text. Include passing checks only if `is_whole` is true."""
    lines = [_headline(page)]
    checks = [check for check in page.checks if is_whole or check.verdict != "pass"]
    if is_whole or len(checks) > 1:  # a single check would only repeat the headline
        columns = [
            Column("CHECK", lambda check: check.name),
            Column("RESULT", lambda check: check.verdict, state=True),
            Column("DETAIL", lambda check: check.detail),
        ]
        lines += ["", output.table(checks, columns, indent="  ").rstrip("\n")] if checks else []
    if page.groups:
        columns = [
            Column("TASK", lambda group: group.task),
            Column("ITEMS", lambda group: str(group.item_count), right=True),
            Column("WAITS FOR", lambda group: group.reason),
            Column("DETAIL", lambda group: group.detail),
        ]
        lines += ["", output.table(page.groups, columns, indent="  ").rstrip("\n")]
    is_over = page.state in (*TERMINAL, "stopping")
    # Show the cause only if it adds information to the headline.
    if page.cause is not None and (formatting.has_log(page.cause) or not is_over):
        title = "cause" if is_over else "previous attempt"
        lines += ["", *formatting.cause_block(refs.parse(page.subject), page.cause, title=title)]
    if page.hints:
        lines += ["", *(terminal.cell(f"- {hint}") for hint in page.hints)]
    passed = sum(check.verdict == "pass" for check in page.checks)
    if passed and not is_whole:
        lines += ["", f"{passed} {'check passes' if passed == 1 else 'checks pass'}; use --all to show every check"]
    return "\n".join(lines) + "\n"


def _headline(page: Explain) -> str:
    """Format the summary sentence of `ffd why`, with the state name highlighted in color."""
    before, state, after = map(terminal.cell, formatting.headline(page))
    return f"{before}{terminal.paint(state, page.state, terminal.use_color(sys.stdout))}{after}"
