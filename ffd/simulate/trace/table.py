"""Split CSV-like exports from spreadsheets, data frames and accounting tools into cells with source positions.

    sep=;                                       Excel's separator hint is skipped
    Jobs of March;;;                            all other lines above the header are skipped too
    Submit_S;duration_s;gpus;                   the header is the first line with two known column names
    0;7200,5;8;                                 if the separator is `;`, a comma is a decimal point
    ;;;                                         empty rows are skipped

The separator can be a comma, semicolon, tab or `|`. With `|`, quotes are normally ordinary characters. Tables without a
header are split on whitespace.
"""

import csv
import re
from collections.abc import Collection, Iterable, Iterator
from itertools import chain, islice
from typing import Literal

from ffd.simulate.trace.cells import CellError

SEPARATORS = ",;\t|"
HEADER_LINES = 20  # the header must be within this many lines of the start
_WORD_SEPARATORS = re.compile(r"[\s-]+")
_THOUSANDS = re.compile(r"\s*[1-9][0-9]{0,2}\.[0-9]{3}\s*", re.ASCII)
_DECIMAL_COMMA = re.compile(r"\s*[0-9]+,[0-9]+\s*", re.ASCII)


def column_name(text: str) -> str:
    """Normalize a column name, e.g. `Submit S` to `submit_s`."""
    return _WORD_SEPARATORS.sub("_", text.strip('\ufeff" \t\r\n\xa0').lower())


def header_in(lines: Iterable[str], columns: Collection[str]) -> tuple[int, str, list[str]] | None:
    """Find the first line that names at least two of `columns`, and return its index, separator and raw cells."""
    for index, line in enumerate(lines):
        for separator in SEPARATORS:
            names = line.split(separator)
            if len({column_name(name) for name in names}.intersection(columns)) >= 2:
                return index, separator, names
    return None


class Table:
    """An iterable over the non-empty rows of a table, starting with the header if there is one.

    Iteration raises `csv.Error` if the rest of the file cannot be parsed.

    Args:
        columns: The known column names, used to find the header.
        has_header: Whether the table has a header. If not, its cells are separated by whitespace.
    """

    def __init__(self, lines: Iterable[str], columns: Collection[str], *, has_header: bool = True) -> None:
        rest = iter(lines)
        first = list(islice(rest, HEADER_LINES))
        index, self.separator = 0, ""
        if has_header:
            header = header_in(first, columns)
            line = next((line for line in first if line.strip()), "")
            index, self.separator = header[:2] if header else (0, max(SEPARATORS, key=line.count))
        self._skipped = index
        self._raw = ""  # the text of the row that is being read
        self._start_line = 0  # the 1-based line number at which that row starts
        recorded = self._record_lines(chain(first[index:], rest))
        self._rows = csv.reader(
            recorded,
            delimiter=self.separator or " ",
            strict=True,
            quoting=_quoting(self.separator, first[index : index + 1]),
        )

    def _record_lines(self, lines: Iterable[str]) -> Iterator[str]:
        for line in lines:
            self._raw += line
            if not self.separator:
                line = "" if line.startswith(";") else " ".join(line.split())
            yield line

    def __iter__(self) -> Iterator[list[str]]:
        while True:
            self._raw, self._start_line = "", self._skipped + self._rows.line_num + 1
            row = next(self._rows, None)
            if row is None:
                return
            if any(map(str.strip, row)):
                yield row

    def number(self, column: str, cell: str) -> str:
        """Convert a decimal comma to a decimal point if the table is separated by semicolons.

        Such tables may use a point as the thousands separator, so an ambiguous value like `1.500` raises `CellError`.
        """
        if self.separator != ";":
            return cell
        if _THOUSANDS.fullmatch(cell):
            plain = cell.strip().replace(".", "")
            hint = f"write either {plain} or {float(cell):g}"
            raise CellError(column, f"the number is ambiguous: it could mean {int(plain):,} or {float(cell):g}", hint)
        return cell.replace(",", ".") if _DECIMAL_COMMA.fullmatch(cell) else cell

    def cell_position(self, index: int) -> tuple[int, int, str]:
        """Return the 1-based line and column of a cell in the current row, and the text of that line.

        An `index` of -1 selects the start of the row.
        """
        line, column = _cell_at(self._raw, index, self.separator)
        texts = self._raw.splitlines()
        return self._start_line + line, column + 1, texts[line] if line < len(texts) else ""


def _quoting(separator: str, header: list[str]) -> Literal[0, 3]:
    """Choose the CSV quoting mode. Tables separated by `|` or spaces use quoting only if their header has quotes."""
    return csv.QUOTE_NONE if separator in ("", "|") and '"' not in "".join(header) else csv.QUOTE_MINIMAL


def _cell_at(raw: str, index: int, separator: str) -> tuple[int, int]:
    """Return the 0-based line and column at which cell `index` starts in the text of a row."""
    if not separator:
        starts = [match.start() for match in re.finditer(r"\S+", raw)]
        return 0, starts[index] if 0 <= index < len(starts) else 0
    line = column = cell = 0
    quoted = False
    for char in raw:
        if cell >= index:
            break
        column += 1
        if char == '"' and separator != "|":
            quoted = not quoted
        elif char == separator and not quoted:
            cell += 1
        elif char == "\n":
            line, column = line + 1, 0
    return line, column
