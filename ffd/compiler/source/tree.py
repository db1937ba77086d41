"""Build plain dicts and lists from parser events, and record the source position of each value.

The YAML and JSON parsers both feed a `Builder`. It checks for duplicate keys, excessive depth and too many values as it
goes, so parsing stops as soon as a file exceeds a limit. The validator uses `Positions` to locate its errors.
"""

import re
from bisect import bisect_right
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from ffd.compiler import DocumentLimits, Fault, Path, show_path
from ffd.compiler.diagnostics import MISTAKE
from ffd.portable.cut_off_commands import find_folding_mistakes

FENCE_HINT = "remove the ``` lines, which mark a code block in Markdown"
WRAP_COLUMN = 80  # YAML libraries wrap a long string at the first space after this column.
_JOINED_BREAK = re.compile(r"(?<=\S)[ \t]*\r?\n(?![ \t]*\r?\n)")  # A line break that no blank line follows.
_PROPERTIES = re.compile(r"(?:[&!]\S*+\s++(?:#.*+\s*+)*+)*+")  # an anchor or a tag before a value, as in `&script |`


class Mark(msgspec.Struct, frozen=True, gc=False):
    """The character offsets of a value in the source text.

    Attributes:
        key: The start of the value's key, or -1 for a list element.
        start: The start of the value.
        end: The end of a scalar. For a map or list, it equals `start`.
    """

    key: int
    start: int
    end: int


class ParseAborted(Exception):
    """Raised to stop parsing when the file exceeds a limit or has an unsupported structure."""

    def __init__(self, message: str, offset: int) -> None:
        super().__init__(message)
        self.message = message
        self.offset = offset


class Positions:
    """The source positions of all values in a file. It implements `Locate`, with lines and columns starting at 1."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._line_starts: list[int] = []
        self._maps: dict[int, dict[str, Mark]] = {}  # Entry positions, keyed by the dict's id().
        self._lists: dict[int, list[Mark]] = {}  # Element positions, keyed by the list's id().
        self.root: Any = None
        self.is_respelt = False  # Whether parsing lost the formatting of a number such as 1.10.
        self.anchored: dict[int, str] = {}  # Maps a YAML alias's offset to the source text of its scalar.

    def open_map(self, container: dict[str, Any]) -> dict[str, Mark]:
        """Start tracking a parsed map, and return an empty dict in which to record its entries' source positions.

        Maps are tracked by `id()`. This is safe because `self.root` keeps every map alive, so no ID is reused.
        """
        marks: dict[str, Mark] = {}
        self._maps[id(container)] = marks
        return marks

    def open_list(self, container: list[Any]) -> list[Mark]:
        marks: list[Mark] = []
        self._lists[id(container)] = marks
        return marks

    def _entry(self, value: Any, step: str | int) -> Mark | None:
        if isinstance(step, int):
            marks = self._lists.get(id(value), [])
            return marks[step] if step < len(marks) else None
        return self._maps.get(id(value), {}).get(step)

    def at(self, offset: int) -> tuple[int, int]:
        """Convert a character offset to a line and column."""
        if not self._line_starts:
            self._line_starts = line_starts(self._text)
        line = bisect_right(self._line_starts, offset)
        return line, offset - self._line_starts[line - 1] + 1

    def __call__(
        self, path: Path, *, key: bool = False, text: str = "", offset: int = 0, template: int = 0, skip: int = 0
    ) -> tuple[int, int]:
        """Return the line and column of the value at `path`, or of its closest ancestor if the path does not exist."""
        value: Any = self.root
        mark = Mark(0, 0, 0)
        for step in path:
            entry = self._entry(value, step)
            if entry is None:
                key = True
                break
            mark, value = entry, value[step]
        else:
            text_offset = self._find_in_value(mark, text, template, skip) if text else -1
            if text_offset >= 0:
                return self.at(text_offset + offset)
        return self.at(mark.key if key and mark.key >= 0 else mark.start)

    def _find_in_value(self, mark: Mark, text: str, template: int, skip: int) -> int:
        """Return the file offset of `text` within the value at `mark`, or -1 if it is not found.

        Escapes or line folding in the source can prevent a match. If `template` is N > 0, the search starts at the
        value's Nth `${{`. The first `skip` matches do not count.
        """
        start = mark.start
        for _ in range(template):
            start = self._text.find("${{", start, mark.end) + 1
            if start == 0:
                return -1
        for _ in range(skip):
            start = self._text.find(text, start, mark.end)
            if start < 0:
                return -1
            start += len(text)
        return self._text.find(text, start, mark.end)

    def lines(self, path: Path) -> Mapping[str, int]:
        value = self.root
        for step in path:
            if not isinstance(value, dict) or step not in value:
                return {}
            value = value[step]
        return {key: self.at(mark.key)[0] for key, mark in self._maps.get(id(value), {}).items()}

    def written(self, path: Path) -> str:
        value: Any = self.root
        mark = Mark(0, 0, 0)
        for step in path:
            entry = self._entry(value, step)
            if entry is None:
                return ""
            mark, value = entry, value[step]
        return self.anchored.get(mark.start) or self._text[mark.start : mark.end]


def line_starts(text: str) -> list[int]:
    starts = [0]
    offset = text.find("\n")
    while offset >= 0:
        starts.append(offset + 1)
        offset = text.find("\n", offset + 1)
    return starts


def _joins_commands(script: str, text: str, start: int, end: int) -> bool:
    """Return whether YAML has replaced a line break in a script with a space, probably against the author's intent.

    `text[start:end]` is the source of `script`. Programs also spread a string over several lines. They quote it if it
    contains line breaks, and otherwise only wrap long lines.
    """
    style = text[start : start + 1]
    if style in "|>" or (style in "'\"" and "\n" in script):
        return False
    for match in _JOINED_BREAK.finditer(text, start, end):
        line = text[text.rfind("\n", 0, match.start()) + 1 : match.start()]
        is_wrapped = line.rfind(" ") <= WRAP_COLUMN < len(line)
        if not is_wrapped and not (style == '"' and line.endswith("\\")):
            return True
    return False


class _OpenContainer(NamedTuple):
    """A map or list that is still being parsed. `container` and `marks` are either both dicts or both lists."""

    container: Any
    marks: Any
    is_map: bool
    nodes_before: int


class Builder:
    """A builder that assembles a value from parser events in source order. In a map, keys and values alternate."""

    def __init__(self, text: str, limits: DocumentLimits) -> None:
        self.positions = Positions(text)
        self.faults: list[Fault] = []
        self.warnings: list[Fault] = []
        self.limits = limits
        self._text = text
        self.nodes_count = 0
        self._stack: list[_OpenContainer] = []
        self._key: str | None = None
        self._key_offset = -1

    @property
    def wants_key(self) -> bool:
        """Whether the next scalar is a map key."""
        return self._key is None and bool(self._stack) and self._stack[-1].is_map

    def key(self, name: str, offset: int) -> None:
        self._key, self._key_offset = name, offset

    def scalar(self, value: Any, start: int, end: int) -> None:
        self.count(1, start)
        if isinstance(value, int | float):
            text = msgspec.json.encode(value).decode() if isinstance(value, float) else str(value).lower()
            self.positions.is_respelt |= text != self._text[start:end]
        self._insert(value, start, end)

    def open_map(self, start: int) -> None:
        container: dict[str, Any] = {}
        self._enter(container, start)
        self._stack.append(_OpenContainer(container, self.positions.open_map(container), True, self.nodes_count))

    def open_list(self, start: int) -> None:
        container: list[Any] = []
        self._enter(container, start)
        self._stack.append(_OpenContainer(container, self.positions.open_list(container), False, self.nodes_count))

    def close(self) -> tuple[Any, int]:
        """Finish the innermost open map or list. Return it and the number of values in it, counting itself."""
        opened = self._stack.pop()
        return opened.container, self.nodes_count - opened.nodes_before + 1

    def shared(self, value: Any, nodes_count: int, start: int, end: int) -> None:
        """Insert the value that a YAML alias refers to, without copying it.

        `nodes_count` is the number of values in `value`, including itself. Each use of the alias adds that number to
        the file's total, which is limited.
        """
        self.count(nodes_count, start)
        self._insert(value, start, end)

    def count(self, nodes_count: int, offset: int) -> None:
        self.nodes_count += nodes_count
        if self.nodes_count > self.limits.expanded_nodes_count:
            limit = f"{self.limits.expanded_nodes_count} values (limit expanded_nodes_count)"
            raise ParseAborted(f"with aliases expanded, the workflow file has more than {limit}", offset)

    def fault(self, message: str, offset: int, hint: str = "", code: str = "syntax") -> None:
        line, column = self.positions.at(offset)
        self.faults.append(Fault(message, "", line, column, hint, code))

    def too_deep(self, offset: int) -> ParseAborted:
        limit = f"{self.limits.depth_count} levels (limit depth_count)"
        return ParseAborted(f"the workflow file is nested deeper than {limit}", offset)

    def _enter(self, container: Any, start: int) -> None:
        self.count(1, start)
        if len(self._stack) >= self.limits.depth_count:
            raise self.too_deep(start)
        self._insert(container, start, start)

    def _insert(self, value: Any, start: int, end: int) -> None:
        if not self._stack:
            self.positions.root = value
            return
        container, marks, is_map, _ = self._stack[-1]
        if not is_map:
            container.append(value)
            marks.append(Mark(-1, start, end))
            return
        key, self._key = self._key, None
        if key in marks:
            self._report_duplicate(key or "", marks[key])
            return
        container[key] = value
        marks[key] = Mark(self._key_offset, start, end)
        if key == "run" and isinstance(value, str) and self._text.find("\n", start, end) >= 0:
            self._check_folding(value, start, end)

    def _check_folding(self, script: str, start: int, end: int) -> None:
        """Warn if YAML joins the lines of a `run` script, and the shell then reads it differently than it looks.

        Without `|` or `>`, later commands become arguments of the first one. After `>`, a comment hides later lines.
        """
        text = self._text
        if properties := _PROPERTIES.match(text, start, end):
            start = properties.end()
        if text.startswith(">", start):
            body = text.find("\n", start, end) + 1 or end
            for mistake in find_folding_mistakes(script, text[body:end]):
                self._warn(mistake.message, body + mistake.offset, mistake.hint, MISTAKE)
        elif _joins_commands(script, text, start, end):
            hint = "write `run: |` to keep the line breaks, or `run: >` if you meant a single line"
            self._warn("YAML joins the lines of this script into one", start, hint)

    def _warn(self, message: str, offset: int, hint: str, code: str = "invalid") -> None:
        if len(self.warnings) < self.limits.faults_count:
            self.warnings.append(Fault(message, "", *self.positions.at(offset), hint, code))

    def _report_duplicate(self, key: str, first: Mark) -> None:
        if len(self.faults) >= self.limits.faults_count:
            return
        line, column = self.positions.at(self._key_offset)
        first_line = self.positions.at(first.key)[0]
        message = f"duplicate key `{show_path((key,))}`, first defined on line {first_line}"
        self.faults.append(
            Fault(message, "", line, column, "remove or rename one of the duplicate keys", "duplicate_key")
        )
