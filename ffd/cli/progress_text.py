"""Status text for the progress views: state changes, reasons for waiting, task progress and sweep items."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ffd.errors import Refusal, Unavailable
from ffd.view import formatting, terminal
from ffd.view.workflow_tracker import Board, Change

if TYPE_CHECKING:
    from ffd.client.client import Client

REASONS_COUNT = 3  # tasks at once that are asked why they wait
STEPS_COUNT = 5  # tasks at once that are asked how far they are
SWEEPS_COUNT = 2  # fan-outs at once whose items are shown
ITEMS_COUNT = 100  # of a fan-out that are looked at
ITEMS_SHOWN = 8


async def reasons(client: Client, board: Board) -> dict[str, str]:
    """Why the first few tasks that could start do not. No event tells: the answer changes with what others do."""
    found = {}
    for row in board.in_state("ready")[:REASONS_COUNT]:
        try:
            found[row.name] = (await client.why(board.handle, row.name)).headline
        except (Refusal, Unavailable):
            continue  # it has moved on meanwhile, or nobody can say now
    return found


async def steps(client: Client, board: Board) -> dict[str, str]:
    """How far the first few running tasks say they are; of fan-outs the bar tells. No event does: it is not stored."""
    found = {}
    for row in [row for row in board.in_state("running") if not row.fanout][:STEPS_COUNT]:
        try:
            pages = await client.items(board.handle, row.name, limit=1)
        except (Refusal, Unavailable):
            continue
        found[row.name] = formatting.progress(pages[0].progress) if pages else ""
    return found


async def sweeps(client: Client, board: Board) -> dict[str, list[str]]:
    """The items of the first fan-outs that run, by their values: `lr=0.001  loss 0.161`. Those that run come first."""
    found = {}
    for row in [row for row in board.in_state("running") if row.fanout][:SWEEPS_COUNT]:
        first = next((item for item, word in row.items.items() if word == "running"), 0)
        after = -1 if row.item_count <= ITEMS_COUNT else first - 1
        try:
            pages = await client.items(board.handle, row.name, after=after, limit=ITEMS_COUNT)
        except (Refusal, Unavailable):
            continue
        telling = [page for page in pages if page.state == "running" or page.outputs]
        telling.sort(key=lambda page: page.state != "running")
        found[row.name] = [formatting.item(page) for page in telling[:ITEMS_SHOWN]]
    return found


def sentence(change: Change, at_ms: int) -> str:
    """One change as text: `train running on n1 (attempt 2)`."""
    if change.row is None:
        said = f"workflow {change.word}"
        return f"{said}: {formatting.cause_line(change.cause)}" if change.cause else said
    row = change.row
    name = f"{row.name}[{change.item}]" if change.item >= 0 else row.name
    said = f"{name} {change.detail} done" if change.word == "step" else f"{name} {change.word}"
    if change.detail and change.word != "step":
        said += f" {change.detail}"
    if change.attempt > 1:
        said += f" (attempt {change.attempt})"
    if change.word == "backoff" and row.retry_at_ms:
        said += f", next try in {terminal.duration(row.retry_at_ms - at_ms)}"
    return terminal.cell(f"{said}: {formatting.ended_how(change.cause)}" if change.cause else said)
