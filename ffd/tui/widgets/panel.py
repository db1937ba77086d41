"""A titled panel. It has a frame if there is room, and otherwise a single line above its content.

╭─ Fair share ─ GPUs ──────────╮
│ TENANT        USED    QUOTA  │      Fair share ── USED ── QUOTA ──
│ research     3,200    3,000  │      research     3,200    3,000
╰──────────────────────────────╯
"""

import re
from collections.abc import Sequence

from rich.segment import Segment
from textual.app import ComposeResult
from textual.containers import Vertical
from textual.content import Content
from textual.strip import Strip
from textual.widget import Widget

from ffd.display import terminal
from ffd.tui import state_styles
from ffd.tui.widgets.bars import Part, fitting


class Rule(Widget):
    """The title line of a panel without a frame."""

    DEFAULT_CSS = "Rule { height: 1; }"

    def __init__(self, panel: Panel) -> None:
        super().__init__()
        self._panel = panel

    def render_line(self, y: int) -> Strip:
        panel, width = self._panel, self.size.width
        segments = [Segment(panel.heading, state_styles.KEY if panel.has_focus_within else state_styles.BOLD)]
        used = len(panel.heading)
        if panel.headers:  # the title and its notes take the place of the first column's header
            first = re.match(r"\S+\s*", panel.headers)
            room = first.end() if first else 0
            rest = panel.headers[room:] if room > used else re.sub(r"^\S*", _blank, panel.headers[used:])
        else:
            room, rest = width, ""
        for part in fitting(panel.notes, room - used - 2, " ") if room > used + 2 else ():
            segments.append(Segment(f" {terminal.cell(part.text)}", part.style))
            used += 1 + part.size
        rest = rest.rjust(len(rest) + max(0, room - used)).ljust(width - used + 1)
        ruled = re.sub(r"(?<= ) +(?= )", lambda spaces: "─" * len(spaces[0]), rest)
        return Strip([*segments, Segment(ruled, state_styles.DIM)]).adjust_cell_length(width)


def _blank(match: re.Match[str]) -> str:
    return " " * len(match[0])


class Panel(Vertical):
    """A titled container. It has a frame while it has the CSS class `-framed`.

    Attributes:
        notes: Short facts to show after the title.
        headers: The column headers of the panel's table, which move to the title line if there is no frame.
    """

    DEFAULT_CSS = """
    Panel.-framed { border: round ansi_bright_black; border-title-color: ansi_default; padding: 0 1; }
    Panel.-framed:focus-within { border: round ansi_cyan; }
    Panel.-framed > Rule { display: none; }
    """

    def __init__(self, heading: str, *content: Widget) -> None:
        super().__init__()
        self.heading = heading
        self.notes: Sequence[Part] = ()
        self.headers = ""
        self.content = content
        self._rule = Rule(self)
        self.border_title = border_title(heading)

    def compose(self) -> ComposeResult:
        yield self._rule
        yield from self.content

    def describe(self, notes: Sequence[Part], headers: str = "") -> None:
        if (notes, headers) != (self.notes, self.headers):
            self.notes, self.headers = notes, headers
            self.border_title = border_title(self.heading, *(part.text for part in notes))
            self._rule.refresh()

    def on_descendant_focus(self) -> None:
        self._rule.refresh()

    def on_descendant_blur(self) -> None:
        self._rule.refresh()


def border_title(heading: str, *notes: str) -> Content:
    """Format a frame's title. The text is never parsed as markup."""
    text = "".join(f"  {terminal.cell(note)}" for note in notes if note)
    return Content.assemble((terminal.cell(heading), "bold"), (text, "dim"))
