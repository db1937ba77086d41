"""The verb `items`: a sweep as a table. One line an item: its values, how it went, what it found.

Also the columns that `describe` shows of items and attempts. Never here: how pages are fetched or written (`output`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import click

from ffd.cli import output, refs
from ffd.cli.output import Column
from ffd.cli.session import Session, Verb, pass_session
from ffd.errors import Refusal
from ffd.view import formatting, terminal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.pages import ItemPage

HISTORY_COUNT = 10_000  # items of a task up to which the event log is read for where each ended one ran
SORTED_BY: dict[str, Callable[[ItemPage], Any]] = {
    "state": lambda page: page.state,
    "took": lambda page: page.ran_ms,
    "item": lambda page: page.item,
}


def found_by(page: ItemPage) -> dict[str, Any]:
    """Its outputs, and what it last reported of its progress."""
    return {**page.progress, **page.outputs}


def columns(pages: Sequence[ItemPage]) -> list[Column]:
    """Of items of one task: a column for each value and each output that any of them has."""
    values = list(dict.fromkeys(name for page in pages for name in formatting.values_of(page)))
    outputs = list(dict.fromkeys(name for page in pages for name in formatting.outputs(page)))
    progress = [Column("PROGRESS", lambda page: formatting.progress(page.progress))]
    if not any(page.progress for page in pages):
        progress = []
    return [
        Column("#", lambda page: str(page.item), right=True),
        *(_named(name, formatting.values_of) for name in values),
        Column("STATE", lambda page: formatting.shown(page.state), state=True),
        *(_named(name, lambda page: page.outputs) for name in outputs),
        *(_checksum(name) for name in outputs if any(_sha256(page, name) for page in pages)),
        Column("TOOK", lambda page: formatting.ran(page, terminal.now_ms()), right=True),
        Column("TRIES", lambda page: str(page.attempt) if page.attempt else "", right=True),
        *progress,
        Column("NODES", lambda page: ",".join(page.nodes)),
        Column("CAUSE", lambda page: formatting.ended_how(page.cause) if page.cause else formatting.beside(page)),
    ]


def attempt_columns() -> list[Column]:
    """Of AttemptPage."""
    return [
        Column("ATTEMPT", lambda page: str(page.attempt), right=True),
        Column("STATE", lambda page: page.state, state=True),
        Column("STARTED", lambda page: terminal.instant(page.started_at_ms)),
        Column(
            "TOOK", lambda page: formatting.took(page.started_at_ms, page.ended_at_ms, terminal.now_ms()), right=True
        ),
        Column("NODES", lambda page: ",".join(page.nodes)),
        Column("CAUSE", lambda page: formatting.ended_how(page.cause) if page.cause else ""),
    ]


def _named(name: str, find: Callable[[ItemPage], dict[str, Any]]) -> Column:
    def text(page: ItemPage) -> str:
        found = find(page)
        value = found.get(name, "")
        return value if isinstance(value, str) else formatting.artifact(value) or output.encode(value)

    return Column(name, text, right=True)


def _checksum(name: str) -> Column:
    """Of an artifact: its place and size are said already."""
    return Column(f"{name}.sha256", lambda page: _sha256(page, name), wide=True)


def _sha256(page: ItemPage, name: str) -> str:
    value: Any = page.outputs.get(name)
    return str(value.get("sha256", "")) if formatting.artifact(value) else ""


def in_order(pages: list[ItemPage], by: str, descending: bool) -> list[ItemPage]:
    """Sorted by a value, an output, a metric, or `state`, `took`, `item`. Those that have none come last."""

    def key(page: ItemPage) -> Any:
        named = {**formatting.values_of(page), **found_by(page)}
        return named[by] if by in named else SORTED_BY[by](page) if by in SORTED_BY else None

    known = {name for page in pages for name in (*formatting.values_of(page), *found_by(page))}
    if pages and by not in known and by not in SORTED_BY:
        raise Refusal(
            f"no item has {by!r}",
            code="not_found",
            field="sort",
            hint=f"there are: {', '.join(sorted(known | set(SORTED_BY)))}",
        )
    having = [page for page in pages if key(page) is not None]
    try:
        having.sort(key=key, reverse=descending)
    except TypeError:  # numbers and texts among them
        having.sort(key=lambda page: output.encode(key(page)), reverse=descending)
    return having + [page for page in pages if key(page) is None]


async def _only_sweep(client: Client, workflow: str) -> str:
    """The one task of a workflow that has several items."""
    found = [page.name async for page in client.all_tasks(workflow) if page.fanout]
    if len(found) != 1:
        raise click.BadParameter(f"name the task: {workflow}/{found[0] if found else 'TASK'}", param_hint="REF/TASK")
    return found[0]


@click.command(cls=Verb)
@click.argument("target", type=refs.TARGET, metavar="REF[/TASK]")
@click.option(
    "--sort", "by", default="", metavar="NAME", help="Sort by a value, an output, a metric, or state, took, item."
)
@click.option("--desc", "descending", is_flag=True, help="Largest first.")
@output.output_option
@pass_session
def items(session: Session, target: refs.Target, by: str, descending: bool, form: str) -> None:
    """List the items of a task: their values, state and outputs. TASK may be left out if only one has several.

    The results of a sweep, best first: ffd items sweep/train --sort loss"""

    async def work(client: Client) -> tuple[list[ItemPage], str]:
        """And what to say where there are none."""
        if target.item >= 0:
            return [await refs.find_item(client, target)], ""
        asked = target if target.task else target._replace(task=await _only_sweep(client, target.workflow))
        task = await refs.find_task(client, asked)
        history = task.item_count <= HISTORY_COUNT
        found = [page async for page in client.all_items(asked.workflow, asked.task, history=history)]
        names = [] if found else [page.name async for page in client.all_tasks(asked.workflow)]
        return found, formatting.stands_for(asked.task, names) or "no items yet"

    pages, empty = session.read(work)
    pages = in_order(pages, by, descending) if by else pages
    output.emit_list(pages, columns(pages), form, lambda page: refs.shown(page.workflow, page.task, page.item), empty)
