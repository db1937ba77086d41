"""Show how two texts differ, for `ffd diff`, in limited time and space.

`Patches` writes unified diffs of files. `excerpts` and `clipped` shorten single values.
"""

from collections.abc import Callable, Iterator
from difflib import SequenceMatcher

from ffd.portable.word_diff import common_start, elide_equal, limited

TEXT_BYTES = 2 << 20  # a larger file is not compared line by line
CHANGED_LINES_COUNT = 2_000  # from the first changed line to the last; the time to match lines grows quadratically
TOTAL_LINES_COUNT = 10_000  # the same for all texts of one comparison
PATCH_LINES_COUNT = 200
TOTAL_CHARS = 200_000  # of all patches of one comparison
LINE_CHARS = 300
CONTEXT_LINES_COUNT = 2


class Patches:
    """The writer of one comparison's patches, which share a budget."""

    def __init__(self) -> None:
        self._lines_left = TOTAL_LINES_COUNT
        self._chars_left = TOTAL_CHARS

    @property
    def is_full(self) -> bool:
        return self._lines_left <= 0 or self._chars_left <= 0

    def write(self, a: str, b: str) -> str:
        """Return the hunks of a unified diff from `a` to `b`, or "" if that would exceed a limit."""
        if self.is_full:
            return ""
        old, new = _lines(a), _lines(b)
        start = max(common_start(old, new) - CONTEXT_LINES_COUNT, 0)
        old, new = old[start:], new[start:]
        end = max(common_start(old[::-1], new[::-1]) - CONTEXT_LINES_COUNT, 0)
        old, new = old[: len(old) - end], new[: len(new) - end]

        lines_count = max(len(old), len(new))
        if lines_count > CHANGED_LINES_COUNT:
            return ""
        self._lines_left -= lines_count
        lines = list(_hunks(old, new, start))
        if len(lines) > PATCH_LINES_COUNT:
            lines[PATCH_LINES_COUNT:] = [f"\\ {len(lines) - PATCH_LINES_COUNT:,} more lines are not shown"]
        patch = "\n".join(lines)
        self._chars_left -= len(patch)
        return patch


def _lines(text: str) -> list[str]:
    """Split a text at its newlines, which stay in the lines, so that a missing last one is a difference."""
    *ended, rest = text.split("\n")
    return [f"{line}\n" for line in ended] + ([rest] if rest else [])


def _hunks(old: list[str], new: list[str], offset: int) -> Iterator[str]:
    """Yield the lines of a unified diff. Both texts have `offset` more lines before these."""

    def span(start: int, end: int) -> str:
        return f"{offset + start + (end > start)},{end - start}"

    for group in SequenceMatcher(None, old, new).get_grouped_opcodes(CONTEXT_LINES_COUNT):
        yield f"@@ -{span(group[0][1], group[-1][2])} +{span(group[0][3], group[-1][4])} @@"
        for tag, old_start, old_end, new_start, new_end in group:
            before, after = old[old_start:old_end], new[new_start:new_end]
            if tag == "replace":
                yield from _replaced(before, after)
            elif tag == "insert":
                yield from _signed("+", after, clipped)
            else:
                yield from _signed(" " if tag == "equal" else "-", before, clipped)


def _replaced(old: list[str], new: list[str]) -> Iterator[str]:
    """Yield the lines of a patch that replaces `old` with `new`. Long lines keep all their changes."""
    if max(map(len, old + new)) > LINE_CHARS:
        old, new = map(_lines, elide_equal("".join(old), "".join(new)))
    yield from _signed("-", old, limited)
    yield from _signed("+", new, limited)


def _signed(sign: str, lines: list[str], shorten: Callable[[str], str]) -> Iterator[str]:
    for line in lines:
        yield _encodable(shorten(sign + line.removesuffix("\n")))
        if sign != " " and not line.endswith("\n"):
            yield "\\ No newline at end of file"


def excerpts(a: str, b: str) -> tuple[str, str]:
    """Shorten two values. Long ones lose the stretches that are equal, so that every change stays visible."""
    if max(len(a), len(b)) > LINE_CHARS:
        a, b = elide_equal(a, b)
    shorten = limited if a and b else clipped
    return _encodable(shorten(a)), _encodable(shorten(b))


def clipped(text: str) -> str:
    """Shorten a text to `LINE_CHARS`, and replace what UTF-8 cannot encode."""
    return _encodable(text if len(text) <= LINE_CHARS else f"{text[: LINE_CHARS - 1]}…")


def _encodable(text: str) -> str:
    return text.encode(errors="replace").decode()
