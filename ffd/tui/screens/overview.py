"""The overview screen: active workflows, pending work, failures, GPU usage and tenant shares.

Each panel is a separate table with its own actions. Tab and the arrow keys move between panels.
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
from ffd.tui.actions import WORKFLOW_ACTIONS
from ffd.tui.screens.cluster import Gpus, NodeMap, Shares
from ffd.tui.screens.frame import Frame, action_bindings
from ffd.tui.screens.live_list import Rows
from ffd.tui.screens.workflow import Tasks
from ffd.tui.screens.workflows import WorkflowRows
from ffd.tui.widgets.bars import Part
from ffd.tui.widgets.lines import Lines
from ffd.tui.widgets.table import Table
from ffd.view import refs

LIVE = ("accepted", "running", "suspended")
MAX_PANEL_ROWS = 50  # maximum rows per panel; the dedicated screens show the full lists
NO_ACTIVE_WORKFLOWS = "no active workflows: start one with `ffd submit FILE`"


class Overview(Frame):
    """The dashboard's start screen. The GPU map and tenant shares are hidden on narrow terminals."""

    DEFAULT_CSS = """
    Overview #gpus, Overview #gpus Lines { height: auto; max-height: 6; }
    Overview Horizontal { height: 1fr; }
    Overview #shares { height: auto; max-height: 12; }
    Overview #shares Lines { height: auto; max-height: 11; }
    Overview #right { width: 42%; margin-left: 2; }
    Overview.-narrow #right { display: none; }
    """
    HORIZONTAL_BREAKPOINTS = [(0, "-narrow"), (140, "-wide")]
    BINDINGS = [Binding("enter", "open", "open"), *action_bindings(WORKFLOW_ACTIONS)]
    actions = WORKFLOW_ACTIONS
    crumb = "pulse"

    def body(self) -> Iterator[Widget]:
        yield Rows(lists.GPUS, id="gpus")
        with Horizontal():
            with Vertical():
                yield WorkflowRows("ACTIVE", NO_ACTIVE_WORKFLOWS, states=LIVE, limit=MAX_PANEL_ROWS)
                yield Rows(lists.WAITING, limit=MAX_PANEL_ROWS)
                yield WorkflowRows("FAILED", "no failed workflows", states=("failed",), limit=MAX_PANEL_ROWS)
            with Vertical(id="right"):
                yield NodeMap()
                yield Rows(lists.SHARES, id="shares")

    def on_mount(self) -> None:
        self.query(WorkflowRows).first().table.focus()

    def on_descendant_focus(self, event: events.DescendantFocus) -> None:
        self.update_frame()

    def on_lines_beyond(self, event: Lines.Beyond) -> None:
        """Move focus to the next or previous panel when the cursor moves past either end of a table."""
        panels = [
            panel for panel in self.focus_chain if isinstance(panel, Table) and (panel.count() or panel.has_focus)
        ]
        index = next(index for index, panel in enumerate(panels) if panel.has_focus) + event.side
        if 0 <= index < len(panels):
            self.set_focus(panels[index])
            panels[index].go(0 if event.side > 0 else panels[index].count() - 1)

    @property
    def rows(self) -> Rows | None:
        """The focused table, if any."""
        return next((rows for rows in self.query(Rows) if rows.table.has_focus), None)

    @property
    def row(self) -> Any | None:
        return self.rows.table.row if self.rows else None

    def facts(self) -> list[Part]:
        return [Part(self.rows.place() if self.rows else "", worth=3)]

    def cli_command(self) -> str:
        return self.rows.listing.twin if self.rows else ""

    def target(self) -> refs.Target | None:
        if isinstance(self.row, WorkflowPage):
            return refs.Target(str(self.row.id))
        return refs.parse(self.row.head) if isinstance(self.row, QueuePage) and self.row.head else None

    def target_label(self) -> str:
        return getattr(self.row, "handle", "") or getattr(self.row, "head", "")

    def acted_on(self) -> WorkflowPage | None:
        return self.row if isinstance(self.row, WorkflowPage) else None

    def on_lines_opened(self) -> None:
        self.action_open()

    def action_open(self) -> None:
        """Open the detail screen for the selected row."""
        if isinstance(self.row, WorkflowPage):
            self.app.push_screen(Tasks(self.row))
        elif isinstance(self.row, QueuePage):
            self.dashboard.action_show("why")
        elif self.row is not None:
            self.app.push_screen(Gpus() if isinstance(self.row, GpuPage) else Shares())
