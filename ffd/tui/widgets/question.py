"""Modal dialogs: a question, and a notice."""

from collections.abc import Sequence

from rich.text import Text
from textual.app import ComposeResult
from textual.binding import Binding
from textual.containers import Vertical
from textual.screen import ModalScreen

from ffd.tui import state_styles
from ffd.tui.widgets.bars import Bar, Part
from ffd.tui.widgets.prose import Prose


class Question(ModalScreen[bool]):
    """A yes/no dialog that returns True if the user confirms.

    `more` holds extra lines to show below the question, such as a preview of the action's effects.
    """

    DEFAULT_CSS = """
    Question { align: center middle; }
    Question Vertical { border: round ansi_yellow; padding: 0 1; width: 76; max-width: 100%; height: auto; }
    Question Prose { height: auto; max-height: 16; }
    """
    BINDINGS = [
        Binding("y", "answer(True)", "yes"),
        Binding("n,escape,q,enter", "answer(False)", "no"),
    ]

    answers: tuple[Part, ...] = (Part("yes", key="y"), Part("no", key="n"))

    def __init__(self, question: str, more: Sequence[Text] = ()) -> None:
        super().__init__()
        self._text = [state_styles.line((question, state_styles.BOLD)), *more]

    def compose(self) -> ComposeResult:
        with Vertical():
            yield Prose(self._text)
            yield Bar("   ", self.answers)

    def action_answer(self, is_yes: bool) -> None:
        self.dismiss(is_yes)


class Notice(Question):
    """A dialog with a result that is too long or too important for the key bar."""

    answers = (Part("close", key="esc"), Part("scroll", key="↑↓"))
