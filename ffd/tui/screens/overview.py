"""What an operator looks at all day: what runs, what waits and why, what failed, where the GPUs are, who has how many.

Each part is a list of its own, with the keys of what it lists. Tab goes from one to the next, and so does the cursor.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from textual import events
from textual.binding import Binding
from textual.containers import Horizontal, Vertical
from textual.widget import Widget

from ffd.core.pages import GpuPage, QueuePage, WorkflowPage
from ffd.tui import lists
from ffd.tui.actions import OF_WORKFLOWS
from ffd.tui.screens.cluster import Gpus, NodeMap, Shares
from ffd.tui.screens.frame import Frame, keys_of
from ffd.tui.screens.live_list import Rows
from ffd.tui.screens.workflow import Tasks
from ffd.tui.screens.workflows import WorkflowRows
from ffd.tui.widgets.bars import Part
from ffd.tui.widgets.lines import Lines
from ffd.tui.widgets.table import Table
from ffd.view import refs

LIVE = ("accepted", "running", "suspended")
SHOWN_COUNT = 50  # of each list; all are on screens of their own
NOTHING_RUNS = "nothing runs: `ffd submit FILE` starts a workflow"


class Pulse(Frame):
    """The first screen. On a narrow terminal the map and the shares are left to their own screens."""

    DEFAULT_CSS = """
    Pulse #gpus, Pulse #gpus Lines { height: auto; max-height: 6; }
    Pulse Horizontal { height: 1fr; }
    Pulse #shares { height: auto; max-height: 12; }
    Pulse #shares Lines { height: auto; max-height: 11; }
    Pulse #right { width: 42%; margin-left: 2; }
    Pulse.-narrow #right { display: none; }
    """
    HORIZONTAL_BREAKPOINTS = [(0, "-narrow"), (140, "-wide")]
    BINDINGS = [Binding("enter", "open", "open"), *keys_of(OF_WORKFLOWS)]
    actions = OF_WORKFLOWS
    crumb = "pulse"

    def body(self) -> Iterator[Widget]:
        yield Rows(lists.GPUS, id="gpus")
        with Horizontal():
            with Vertical():
                yield WorkflowRows("ACTIVE", NOTHING_RUNS, states=LIVE, limit=SHOWN_COUNT)
                yield Rows(lists.WAITING, limit=SHOWN_COUNT)
                yield WorkflowRows("FAILED", "nothing has failed", states=("failed",), limit=SHOWN_COUNT)
            with Vertical(id="right"):
                yield NodeMap()
                yield Rows(lists.SHARES, id="shares")

    def on_mount(self) -> None:
        self.query(WorkflowRows).first().table.focus()

    def on_descendant_focus(self, event: events.DescendantFocus) -> None:
        self.update_frame()

    def on_lines_beyond(self, event: Lines.Beyond) -> None:
        """On to the part below, or back to the one above."""
        parts = [part for part in self.focus_chain if isinstance(part, Table) and (part.count() or part.has_focus)]
        place = next(place for place, part in enumerate(parts) if part.has_focus) + event.side
        if 0 <= place < len(parts):
            self.set_focus(parts[place])
            parts[place].go(0 if event.side > 0 else parts[place].count() - 1)

    @property
    def rows(self) -> Rows | None:
        """The list that has the cursor."""
        return next((rows for rows in self.query(Rows) if rows.table.has_focus), None)

    @property
    def row(self) -> Any | None:
        return self.rows.table.row if self.rows else None

    def facts(self) -> list[Part]:
        return [Part(self.rows.place() if self.rows else "", worth=3)]

    def twin(self) -> str:
        return self.rows.listing.twin if self.rows else ""

    def target(self) -> refs.Target | None:
        if isinstance(self.row, WorkflowPage):
            return refs.Target(str(self.row.id))
        return refs.parse(self.row.head) if isinstance(self.row, QueuePage) and self.row.head else None

    def called(self) -> str:
        return getattr(self.row, "handle", "") or getattr(self.row, "head", "")

    def acted_on(self) -> WorkflowPage | None:
        return self.row if isinstance(self.row, WorkflowPage) else None

    def on_lines_opened(self) -> None:
        self.action_open()

    def action_open(self) -> None:
        """More of what the cursor is on."""
        if isinstance(self.row, WorkflowPage):
            self.app.push_screen(Tasks(self.row))
        elif isinstance(self.row, QueuePage):
            self.dashboard.action_show("why")
        elif self.row is not None:
            self.app.push_screen(Gpus() if isinstance(self.row, GpuPage) else Shares())
