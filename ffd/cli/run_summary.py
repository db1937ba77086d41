"""The last lines of a workflow that was followed: why it failed or what it found, and the commands to type next.

    sweep.2 succeeded in 2s: 6 succeeded
      pick | best loss is 0.161
    all output:  ffd logs sweep.2

Called by `progress.Follower`. Never here: why something waits, how events are shown.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ffd.errors import Refusal, Unavailable
from ffd.view import formatting, refs, terminal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.pages import ItemPage, WorkflowPage
    from ffd.view.workflow_tracker import Board, Row

ITEMS_SHOWN = 10
TAIL_BYTES = 4096  # of a log, to find its last line


async def lines(
    client: Client, board: Board, page: WorkflowPage, again: dict[str, str], is_printed: bool, state: str = ""
) -> list[str]:
    """Safe lines. `again`: options of a retry, "" = not needed. `is_printed`: its output was shown. `state`: the
    directory that the commands to type next must name, "" = none."""
    found = [terminal.cell(formatting.summary(page))]
    ffd = f"FFD_STATE={formatting.quoted(state)} ffd" if state else "ffd"
    if page.state == "succeeded":
        skipped = board.in_state("skipped")
        if skipped and not board.in_state("succeeded"):
            return [*found, *_commands([("nothing ran", f"{ffd} why", f"{page.handle}/{skipped[-1].name}")])]
        found += await _answer(client, board, page, is_printed)
        return [*found, *_commands([("output", f"{ffd} logs", page.handle)])]
    if page.cause is not None:
        row = board.rows.get(page.cause.task)
        log = formatting.log_of(refs.Target(page.handle), page.cause, row.page if row else None)
        found = [terminal.cell(f"{formatting.ended(page)}: {await _culprit(client, page, row)}")]
        found += [] if is_printed else formatting.tail(page.cause)
        found += [terminal.cell(formatting.counts(page.counts))] if sum(page.counts.values()) > 1 else []
        commands = [("full log", f"{ffd} logs", log)] if log else []
    else:
        commands = []
    options = "".join(f" {name} {formatting.quoted(value)}" for name, value in again.items() if value)
    return [*found, *_commands([*commands, ("after a fix", f"{ffd} retry", page.handle + options)])]


def _commands(of: list[tuple[str, str, str]]) -> list[str]:
    """`full log:  ffd logs llm.42`, with the commands below each other."""
    size = max(len(title) for title, _, _ in of) + 3
    return [terminal.cell(f"{title + ':':<{size}}{command} {ref}") for title, command, ref in of]


async def _culprit(client: Client, page: WorkflowPage, row: Row | None) -> str:
    """`train[0] (lr=0.1): exit code 1`."""
    assert page.cause is not None
    line = formatting.cause_line(page.cause, row.page if row else None)
    if row is None or not row.fanout or page.cause.item < 0:
        return line
    items = await _items(client, page, row, after=page.cause.item - 1, limit=1)
    values = formatting.assigned(formatting.values_of(items[0])) if items else ""
    name = f"{row.name}[{page.cause.item}]"
    return line.replace(name, f"{name} ({values})", 1) if values else line


async def _answer(client: Client, board: Board, page: WorkflowPage, is_printed: bool) -> list[str]:
    """What the last task found: its outputs, else the last line that it printed."""
    needed = {need for row in board.rows.values() for need in row.page.needs}
    last = [row for row in board.in_state("succeeded") if row.name not in needed and not row.page.finally_]
    if not last:
        return []
    row = last[-1]
    items = await _items(client, page, row, limit=ITEMS_SHOWN + 1)
    if row.fanout:
        found = [f"  {row.name}  {formatting.item(item)}" for item in items[:ITEMS_SHOWN] if item.outputs]
        more = [f"  all of them:  ffd items {page.handle}/{row.name}"] if found and len(items) > ITEMS_SHOWN else []
        return [terminal.cell(line) for line in found + more]
    if items and items[0].outputs:
        return [terminal.cell(f"  {row.name}  {formatting.assigned(items[0].outputs)}")]
    line = "" if is_printed else await _last_line(client, page, row)
    return [f"  {row.name} | {line}"] if line else []


async def _items(client: Client, page: WorkflowPage, row: Row, after: int = -1, limit: int = 1) -> list[ItemPage]:
    try:
        return await client.items(str(page.id), row.name, after=after, limit=limit)
    except (Refusal, Unavailable):
        return []  # the end is told all the same


async def _last_line(client: Client, page: WorkflowPage, row: Row) -> str:
    data = b""
    try:
        async for batch in client.follow_log(str(page.id), row.name, ranks=(0,), offset=-TAIL_BYTES, follow=False):
            data += b"".join(lines.data for lines in batch.lines)
    except (Refusal, Unavailable):
        return ""
    return terminal.cell(data.decode(errors="backslashreplace").rstrip().rpartition("\n")[2])
