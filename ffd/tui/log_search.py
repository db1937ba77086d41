"""Search the logs of several replicas for the dashboard's log viewer, keeping only the matching lines.

`screens.logs` passes each chunk of the stream to `LogSearch.take`, and calls `end` after the last one.
"""

from ffd.display import terminal
from ffd.protocol.log_text import find_text
from ffd.protocol.shapes import LogLines
from ffd.tui import state_styles
from ffd.tui.widgets.log import Entry

MAX_KEPT_MATCHES = 10_000
MAX_PARTIAL_BYTES = 1 << 20  # a longer line is searched in pieces
STEP_BYTES = 256 << 20  # a search pauses after this much, until the user continues it


class LogSearch:
    """The progress of one search.

    Attributes:
        matches: The first `MAX_KEPT_MATCHES` matching lines.
        count: The number of all matching lines so far.
        has_gaps: Whether the daemon no longer has a part of the logs.
        cursor: Where the stream continues.
        state: `searching`, `paused` (by the size limit or an error) or `done`.
    """

    def __init__(self, words: str) -> None:
        self.words = words
        self.matches: list[Entry] = []
        self.count = self.read_bytes = 0
        self.has_gaps = False
        self.cursor = ""
        self.state = "searching"
        self._partial: dict[str, bytes] = {}  # each replica's incomplete last line

    def take(self, head: str, lines: LogLines) -> None:
        """Search the next chunk of the replica with the prefix `head`."""
        self.read_bytes += len(lines.data)
        if lines.dropped_bytes or lines.dropped_reason:
            self.has_gaps = True
            self._search(head, self._partial.pop(head, b""))  # The gap ends the line that it cuts.
        data = self._partial.pop(head, b"") + lines.data
        end = max(data.rfind(b"\n"), data.rfind(b"\r")) + 1
        self._search(head, data[:end])
        rest = data[end:]
        if len(rest) > MAX_PARTIAL_BYTES:
            self._search(head, rest)
            rest = rest[len(rest) + 1 - len(self.words.encode()) :]  # too short to repeat a match
        if rest:
            self._partial[head] = rest

    def end(self) -> None:
        """Search the lines that have no newline."""
        for head, rest in self._partial.items():
            self._search(head, rest)
        self._partial, self.state = {}, "done"

    def _search(self, head: str, data: bytes) -> None:
        for _, excerpt in find_text(data, self.words):
            self.count += 1
            if len(self.matches) < MAX_KEPT_MATCHES:
                self.matches.append(Entry(head, state_styles.DIM, terminal.cell(excerpt.expandtabs())))

    def summary(self) -> str:
        """Say how many lines match, and what the search has left out."""
        size = terminal.size(self.read_bytes)
        scope = {"searching": f"so far ({size})", "paused": f"in the first {size}", "done": "in the whole log"}
        where = "in what is left of the log" if self.has_gaps and self.state == "done" else scope[self.state]
        shown = f", first {len(self.matches):,} shown" if self.count > len(self.matches) else ""
        return f"{self.count:,} found {where}{shown}"
