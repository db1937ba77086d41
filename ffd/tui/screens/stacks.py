"""The dashboard's equivalent of `ffd stack`."""

from collections.abc import Sequence

from rich.text import Text
from textual.binding import Binding

from ffd.client.client import Client
from ffd.display import formatting, refs
from ffd.errors import FfdError
from ffd.protocol.stack_shapes import StackReport
from ffd.protocol.stack_text import format_report
from ffd.tui import state_styles
from ffd.tui.screens.report import Report


class Stacks(Report):
    """A screen with the Python stacks of a running task. It never polls, because each request is audited."""

    BINDINGS = [Binding("r", "refresh", "refresh"), Binding("f", "toggle_full", "all frames")]

    def __init__(self, subject: refs.Target, called: str) -> None:
        super().__init__()
        self.crumb = f"{called} stacks".strip()
        self._subject = subject
        self._is_full = False

    def target(self) -> refs.Target:
        return self._subject

    def cli_command(self) -> str:
        ref = getattr(self.found, "ref", "")
        option = " --full" if self._is_full else ""
        return f"ffd stack {formatting.quoted(ref)}{option}" if ref else ""

    async def _follow(self) -> None:
        self._prose.set_placeholder("reading the stacks")
        try:
            self.found = await self.feed.ask(self.find)
        except FfdError as error:
            self.found = error
        self.tick()
        self._prose.action_end(1)  # the most important part comes last

    async def find(self, client: Client) -> StackReport:
        ref, task, item, attempt, rank = self._subject
        return await client.stacks(ref, task, item=item, attempt=attempt, replica=rank)

    def text(self, found: StackReport | FfdError, now_ms: int) -> Sequence[Text]:
        if isinstance(found, FfdError):
            return [state_styles.line((found.message, state_styles.WARNING)), state_styles.line(found.hint)]
        lines = format_report(found, is_full=self._is_full).splitlines()
        return [
            state_styles.line((line, state_styles.PLAIN if line[:1] == " " else state_styles.BOLD)) for line in lines
        ]

    def action_refresh(self) -> None:
        self.found = None
        self._prose.show([])
        self.run_worker(self._follow(), exclusive=True)

    def action_toggle_full(self) -> None:
        self._is_full = not self._is_full
        self.tick()
