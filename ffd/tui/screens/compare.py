"""The dashboard's equivalent of `ffd diff`."""

from collections.abc import Sequence

from rich.text import Text

from ffd.client.client import Client
from ffd.core.pages import WorkflowPage
from ffd.display.run_diff import diff_text
from ffd.protocol.diff_shapes import RunDiff
from ffd.tui.screens.report import Report


class Compare(Report):
    """A screen that shows what differs between two runs."""

    def __init__(self, a: WorkflowPage, b: WorkflowPage) -> None:
        super().__init__()
        self.crumb = f"diff {a.handle} {b.handle}"
        self._refs = str(a.id), str(b.id)

    def cli_command(self) -> str:
        return f"ffd diff {' '.join(self._refs)}"

    async def find(self, client: Client) -> RunDiff:
        return await client.diff(*self._refs)

    def is_final(self, found: RunDiff) -> bool:
        return True  # A comparison is too costly to poll.

    def text(self, found: RunDiff, now_ms: int) -> Sequence[Text]:
        return [Text.from_ansi(line.expandtabs()) for line in diff_text(found, has_color=True).splitlines()]
