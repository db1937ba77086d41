"""The verbs `ls` and `get`: workflows, tasks and items in a line each.

One call per page; nothing is polled. Never here: how a page is computed, formats (`output`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from ffd.cli import items, output, refs
from ffd.cli.output import Column
from ffd.cli.session import Session, Verb, pass_session, read_labels
from ffd.errors import Refusal
from ffd.view import formatting, terminal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.pages import ItemPage, TaskPage, WorkflowPage

REASONS_COUNT = 10  # waiting workflows of a list that are asked why
PAGE_COUNT = 500  # workflows asked for at once
STATES = ("accepted", "running", "suspended", "succeeded", "failed", "cancelled")


def workflow_columns(reasons: Mapping[int, str] | None = None) -> list[Column]:
    """Columns of WorkflowPage. `reasons`: why some of them wait, by id."""

    def why(page: WorkflowPage) -> str:
        return formatting.cause_line(page.cause) if page.cause else (reasons or {}).get(page.id, "")

    return [
        Column("WORKFLOW", lambda page: page.handle),
        Column("STATE", formatting.workflow, state=True),
        Column("SUCCEEDED", lambda page: formatting.succeeded(page.counts), right=True),
        Column(
            "TOOK", lambda page: formatting.took(page.started_at_ms, page.ended_at_ms, terminal.now_ms()), right=True
        ),
        Column("AGE", lambda page: terminal.since(page.accepted_at_ms), right=True),
        Column("PROJECT", lambda page: page.project),
        Column("WHY", why),
        Column("ID", lambda page: str(page.id), wide=True, right=True),
        Column("PRIORITY", lambda page: str(page.priority), wide=True, right=True),
        Column("BY", lambda page: page.by, wide=True),
        Column("ITEMS", lambda page: formatting.counts(page.counts), wide=True),
    ]


def task_columns() -> list[Column]:
    """Columns of TaskPage."""
    return [
        Column("TASK", lambda page: page.name + (" (finally)" if page.finally_ else "")),
        Column("STATE", lambda page: formatting.shown(page.state), state=True),
        Column("SUCCEEDED", lambda page: formatting.succeeded(page.counts), right=True),
        Column("ATTEMPT", lambda page: str(page.attempt) if page.attempt else "", right=True),
        Column(
            "TOOK", lambda page: formatting.took(page.started_at_ms, page.ended_at_ms, terminal.now_ms()), right=True
        ),
        Column("REPLICAS", lambda page: str(page.replicas), wide=True, right=True),
        Column("NODES", lambda page: ",".join(page.nodes), wide=True),
        Column("NEEDS", lambda page: ",".join(page.needs), wide=True),
        Column("WHY", formatting.why_task),
    ]


async def waits(client: Client, pages: Iterable[WorkflowPage]) -> dict[int, str]:
    """Why the first few of these wait, in short, by id."""
    found = {}
    for page in list(filter(formatting.may_wait, pages))[:REASONS_COUNT]:
        with suppress(Refusal):  # it has ended meanwhile
            found[page.id] = formatting.short_reason(page, (await client.why(str(page.id))).headline)
    return found


@click.command(cls=Verb)
@click.option("--state", "states", multiple=True, type=click.Choice(STATES), help="Only in this state; repeatable.")
@click.option("--name", default="", help="Only of this name.")
@click.option("--by", default="", help="Only submitted by this user.")
@click.option(
    "-l",
    "--label",
    "labels",
    metavar="KEY=VALUE",
    multiple=True,
    callback=read_labels,
    help="Only with this label of the document; repeatable.",
)
@click.option("-A", "--all-projects", is_flag=True, help="Of all projects, not only the configured one.")
@click.option(
    "-n", "--limit", type=click.IntRange(1, 100_000), default=50, show_default=True, help="At most this many."
)
@output.output_option
@pass_session
def ls(
    session: Session,
    states: tuple[str, ...],
    name: str,
    by: str,
    labels: dict[str, str],
    all_projects: bool,
    limit: int,
    form: str,
) -> None:
    """List workflows, newest first. `--project research/` includes the projects below research."""
    project = "" if all_projects else session.config.project.text

    async def work(client: Client) -> tuple[list[WorkflowPage], dict[int, str]]:
        pages: list[WorkflowPage] = []
        before = 0
        while len(pages) < limit:
            step = PAGE_COUNT if labels else min(limit - len(pages), PAGE_COUNT)
            more = await client.list(project=project, name=name, states=states, by=by, before=before, limit=step)
            pages += [page for page in more if labels.items() <= page.labels.items()]
            if len(more) < step:
                break
            before = more[-1].id
        pages = pages[:limit]
        return pages, await waits(client, pages) if form in ("table", "wide") else {}

    def name_of(page: WorkflowPage) -> str:
        """What names it alone, typed where this list was asked for."""
        here = session.config.project.text
        if page.project == here:
            return page.handle
        return page.ref or page.handle if not here else str(page.id)

    pages, reasons = session.read(work)
    empty = "no workflows"
    if project:
        below = "" if project.endswith("/") else f"--project {project}/ includes those below it, "
        empty = f"no workflows in project {project}; {below}-A lists all projects"
    output.emit_list(pages, workflow_columns(reasons), form, name_of, empty)


@click.command(cls=Verb)
@click.argument("target", type=refs.TARGET, metavar="REF")
@output.output_option
@pass_session
def get(session: Session, target: refs.Target, form: str) -> None:
    """Show one workflow, task (REF/task) or item (REF/task[item])."""

    async def work(client: Client) -> tuple[WorkflowPage | TaskPage | ItemPage, list[Column]]:
        if target.item >= 0:
            item = await refs.find_item(client, target)
            return item, items.columns([item])
        if target.task:
            return await refs.find_task(client, target), task_columns()
        page = await client.get(target.workflow)
        return page, workflow_columns(await waits(client, [page]) if form in ("table", "wide") else {})

    page, columns = session.read(work)
    if form in ("table", "wide"):
        output.emit_list([page], columns, form, str)
    else:
        handle = getattr(page, "handle", "") or getattr(page, "workflow", "")
        name = refs.shown(handle, target.task, target.item)
        output.emit_object(page, form, str, name)
