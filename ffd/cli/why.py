"""The verb `why`: the answer in one sentence, then what it rests on. The same Explain page that the API gives.

    big.1/train is queued: needs 8 GPUs, and no node has room; closest: n1 has 0 GPUs free, 8 needed. ...

Never here: the checks themselves (`ffd.core.explain.checks`).
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from ffd.cli import output, refs
from ffd.cli.output import Column
from ffd.cli.session import Session, Verb, pass_session
from ffd.core.model import TERMINAL
from ffd.view import formatting, terminal

if TYPE_CHECKING:
    from ffd.core.pages import Explain


@click.command(cls=Verb)
@click.argument("target", type=refs.TARGET, metavar="REF")
@click.option("--all", "is_whole", is_flag=True, help="Show every check, also those that pass.")
@click.option(
    "--what-if",
    "what_if",
    multiple=True,
    metavar="KEY=VALUE",
    help="Ask what would happen with this change; nothing is changed. Repeat it to combine several: "
    "quota.RESOURCE=+N, gang.replicas=N, gang.min=N, topology=any|preferred|LEVEL, gpu_type=A|B, gpus=N, priority=N, "
    "nodes=+2x8:H100, uncordon=NODE.",
)
@output.object_option
@pass_session
def why(session: Session, target: refs.Target, is_whole: bool, what_if: tuple[str, ...], form: str) -> None:
    """Say why a workflow, task or item is waiting, or why it ended as it did."""
    page = session.read(lambda client: client.why(target.workflow, target.task, target.item, what_if))
    output.emit_object(page, form, lambda: text(page, is_whole), page.subject)


def text(page: Explain, is_whole: bool = True) -> str:
    """The page for people; checks that pass only if `is_whole`."""
    lines = [_headline(page)]
    checks = [check for check in page.checks if is_whole or check.verdict != "pass"]
    if is_whole or len(checks) > 1:  # one alone is what the headline says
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
    if page.cause is not None and (formatting.has_log(page.cause) or not is_over):  # else the headline has said it all
        title = "cause" if is_over else "previous attempt"
        lines += ["", *formatting.cause_block(refs.parse(page.subject), page.cause, title=title)]
    if page.hints:
        lines += ["", *(terminal.cell(f"- {hint}") for hint in page.hints)]
    passed = sum(check.verdict == "pass" for check in page.checks)
    if passed and not is_whole:
        lines += ["", f"{passed} {'check passes' if passed == 1 else 'checks pass'}; --all shows them"]
    return "\n".join(lines) + "\n"


def _headline(page: Explain) -> str:
    """`llm.42/train is ready: no room`, with the state in its colour."""
    before, state, after = map(terminal.cell, formatting.headline(page))
    return f"{before}{terminal.paint(state, page.state, terminal.colours(sys.stdout))}{after}"
