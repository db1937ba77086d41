"""Read the sources' files, with errors that name the file, and format CSV."""

import csv
import io
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import yaml


class SourceError(Exception):
    """A source is missing or does not have the expected format."""


@contextmanager
def reading(path: Path) -> Iterator[str]:
    """Provide a file's text, and turn a failure to read or interpret it into a `SourceError`."""
    try:
        yield path.read_text(encoding="utf-8-sig")
    except OSError as error:
        raise SourceError(f"{path}: {error.strerror}") from None
    except KeyError as error:
        raise SourceError(f"{path}: {error} is missing") from None
    except (ValueError, TypeError, OverflowError, csv.Error, yaml.YAMLError) as error:
        raise SourceError(f"{path}: {error}") from None


def csv_rows(text: str, columns: Sequence[str]) -> list[dict[str, str]]:
    """Parse a table that must have the given columns and at least one row."""
    reader = csv.DictReader(io.StringIO(text))
    missing = [name for name in columns if name not in (reader.fieldnames or ())]
    if missing:
        raise ValueError(f"the first line lacks the comma-separated columns {', '.join(missing)}")
    rows = []
    for row in reader:
        if None in row or None in row.values():
            raise ValueError(f"line {reader.line_num} does not have one value for each column")
        rows.append(row)
    if not rows:
        raise ValueError("the table has no rows")
    return rows


def csv_text(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    output = io.StringIO()
    writer = csv.writer(output, lineterminator="\n")
    writer.writerow(header)
    writer.writerows(rows)
    return output.getvalue()
