"""One workflow from six sides: tasks, graph, timeline, events, outputs, document; and the items of a task."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, ClassVar

from rich.text import Text
from textual.binding import Binding

from ffd.core.model import TERMINAL
from ffd.core.pages import TaskPage, WorkflowPage
from ffd.errors import FfdError
from ffd.tui import lists, state_styles
from ffd.tui.actions import OF_TASKS, OF_WORKFLOWS, Action, OfTask
from ffd.tui.screens.frame import Frame, keys_of
from ffd.tui.screens.live_list import LiveList, Rows
from ffd.tui.screens.pager import Reading
from ffd.tui.screens.report import Report, facts
from ffd.tui.widgets import graph, timeline
from ffd.tui.widgets.bars import Part
from ffd.tui.widgets.log import Entry
from ffd.view import details as said
from ffd.view import document, formatting, terminal
from ffd.view.refs import Target

if TYPE_CHECKING:
    from ffd.client.client import Client

TASKS_COUNT = 1_000  # on a graph or timeline
OUTPUT_CHARS = 2_000  # that are shown of one; of a large fan-out it is a long list
SIDES = ("tasks", "graph", "timeline", "events", "outputs", "document")


class OfWorkflow(Frame):
    """`chosen`: the task that the cursor is on; it stays so from one side to the next."""

    BINDINGS = [
        *keys_of(OF_WORKFLOWS),
        *(
            Binding(str(number), f"side('{side}')", "views", key_display="1-6", tooltip=side)
            for number, side in enumerate(SIDES, start=1)
        ),
    ]
    actions: ClassVar[tuple[Action, ...]] = OF_WORKFLOWS
    side = "tasks"

    def __init__(self, workflow: WorkflowPage, chosen: str = "") -> None:
        self.workflow = workflow
        self.chosen = chosen
        super().__init__()
        self.crumb = f"{workflow.handle} {self.side}".removesuffix(" tasks")

    def on_mount(self) -> None:
        self.run_worker(self._follow_workflow())

    async def _follow_workflow(self) -> None:
        """The page of workflows that begins with this one, and has only this one."""
        after = str(self.workflow.id + 1)
        try:
            async with aclosing(self.live(WorkflowPage, after=after, limit=1)) as found:
                async for page in found:
                    self.workflow = page.rows[0] if page.rows else self.workflow
                    self.update_frame()
        except FfdError as error:
            self.complain(error)

    def facts(self) -> list[Part]:
        page = self.workflow
        state = formatting.workflow(page)
        return [
            Part(state_styles.signed(state), state_styles.style(state), worth=8),
            Part(formatting.took(page.started_at_ms, page.ended_at_ms, self.dashboard.now_ms()), worth=5),
            Part(formatting.counts(page.counts), worth=2),
            *super().facts(),
        ]

    def target(self) -> Target:
        return Target(str(self.workflow.id), self.chosen)

    def called(self) -> str:
        return self.chosen or self.workflow.handle

    def twin(self) -> str:
        return f"ffd describe {self.workflow.handle}"

    def acted_on(self) -> WorkflowPage:
        return self.workflow

    def action_side(self, name: str) -> None:
        """Show it from there."""
        if self.side != name:
            screens: tuple[type[OfWorkflow], ...] = (Tasks, Graph, Timeline, Events, Outputs, Document)
            self.app.switch_screen(screens[SIDES.index(name)](self.workflow, self.target().task))


class Tasks(OfWorkflow, LiveList):
    """Its tasks, in the order of the document. A fan-out is one line until it is opened."""

    BINDINGS = keys_of(OF_TASKS)
    actions = (*OF_WORKFLOWS, *OF_TASKS)
    listing = lists.TASKS

    def subject_of(self, one: Action) -> Any | None:
        if one not in OF_TASKS:
            return self.workflow
        return OfTask(self.workflow, self.row) if self.row else None

    def listed(self) -> Rows:
        rows = Rows(self.listing, str(self.workflow.id))
        rows.table.choose(self.chosen or None)
        return rows

    def target(self) -> Target:
        return Target(str(self.workflow.id), self.row.name if self.row else self.chosen)

    def called(self) -> str:
        return self.row.name if self.row else self.workflow.handle

    def action_open(self) -> None:
        if self.row:
            self.app.push_screen(Items(self.workflow, self.row))


class Graph(Tasks):
    """Each task below what it needs."""

    side = "graph"
    drawn: type[graph.Graph | timeline.Timeline] = graph.Graph
    listing = lists.GRAPH

    def listed(self) -> Rows:
        rows = Rows(self.listing, str(self.workflow.id), limit=TASKS_COUNT, drawn=self.drawn)
        rows.table.choose(self.chosen or None)
        return rows


class Timeline(Graph):
    """When each task waited and ran."""

    side = "timeline"
    drawn = timeline.Timeline
    listing = lists.TIMELINE

    def facts(self) -> list[Part]:
        return [*super().facts(), Part(timeline.LEGEND, state_styles.DIM, worth=2)]


class Events(OfWorkflow, Reading):
    """All that happened to it."""

    side = "events"

    def twin(self) -> str:
        return f"ffd events {self.workflow.handle}"

    def on_mount(self) -> None:
        self.run_worker(self._follow_events())

    async def _follow_events(self) -> None:
        try:
            async with aclosing(self.feed.events(str(self.workflow.id))) as found:
                async for batch in found:
                    self.add([_entry(event) for event in batch.events])
        except FfdError as error:
            self.complain(error)


def _entry(event: Any) -> Entry:
    return Entry(terminal.clock(event.at_ms), state_styles.DIM, terminal.cell(event.text))


class Outputs(OfWorkflow, Report):
    """What its tasks put out."""

    side = "outputs"

    def twin(self) -> str:
        return f"ffd describe {self.workflow.handle} -o yaml"

    async def find(self, client: Client) -> list[TaskPage]:
        return [page async for page in client.all_tasks(str(self.workflow.id)) if page.outputs]

    def is_final(self, found: Any) -> bool:
        return self.workflow.state in TERMINAL

    def text(self, found: Any, now_ms: int) -> Sequence[Text]:
        outputs = [
            (f"{page.name}.{name}", terminal.fit(said.value(value), OUTPUT_CHARS))
            for page in found
            for name, value in page.outputs.items()
        ]
        return list(facts(outputs)) or [state_styles.line(("no outputs yet", state_styles.DIM))]


class Document(OfWorkflow, Report):
    """The workflow file it runs by, with all that was filled in."""

    side = "document"

    def twin(self) -> str:
        return f"ffd describe {self.workflow.handle} --document"

    async def find(self, client: Client) -> str:
        return document.to_yaml(document.readable(await client.spec(str(self.workflow.id))))

    def is_final(self, found: Any) -> bool:
        return True

    def text(self, found: str, now_ms: int) -> Sequence[Text]:
        return [state_styles.line(line) for line in found.splitlines()]


class Items(LiveList):
    """The items of one task."""

    listing = lists.ITEMS

    def __init__(self, workflow: WorkflowPage, task: TaskPage) -> None:
        self._workflow = workflow
        self._task_name = task.name
        super().__init__()
        self.crumb = task.name

    def listed(self) -> Rows:
        return Rows(self.listing, str(self._workflow.id), self._task_name)

    def target(self) -> Target:
        return Target(str(self._workflow.id), self._task_name, self.row.item if self.row else -1)

    def called(self) -> str:
        return str(self.row.item) if self.row else ""

    def action_open(self) -> None:
        self.dashboard.action_show("describe")

    def twin(self) -> str:
        return f"ffd items {self._workflow.handle}/{self._task_name}"
