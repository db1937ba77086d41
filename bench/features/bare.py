"""Bare operations on SQLite, for the features that store or list something."""

import csv
import io
import json
import sqlite3
import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from bench.baseline import TRANSITIONS, Journal
from bench.features.harness import bare_s

LOOKUPS_COUNT = 100


def commits_s(count: int, rows_count: int = len(TRANSITIONS)) -> float:
    """Return the CPU time of `count` durable commits. By default, each one writes the transitions of one task."""
    with closing(Journal(Path(tempfile.mkdtemp(dir=".")))) as journal:
        keys = iter(range(count))
        return count * bare_s(lambda: journal.commit([(next(keys), "running")] * rows_count), count)


def _table(rows: Sequence[Any]) -> sqlite3.Connection:
    database = sqlite3.connect(Path(tempfile.mkdtemp(dir="."), "rows.db"))
    database.execute("create table row (id integer primary key, value text)")
    with database:
        database.executemany("insert into row values (?, ?)", enumerate(map(json.dumps, rows)))
    return database


def select_s(rows: Sequence[dict[str, Any]]) -> float:
    """Return the CPU time of reading `rows` from SQLite, and decoding their JSON."""
    with closing(_table(rows)) as database:
        return bare_s(lambda: [json.loads(value) for (value,) in database.execute("select value from row")])


def export_s(text: str) -> float:
    """Return the CPU time of reading the rows of the CSV `text` from SQLite, and writing them as CSV."""

    def export() -> None:
        values = database.execute("select value from row")
        csv.writer(io.StringIO()).writerows(json.loads(value) for (value,) in values)

    with closing(_table(list(csv.reader(io.StringIO(text))))) as database:
        return bare_s(export)


def lookup_s(row: dict[str, Any], count: int) -> float:
    """Return the CPU time of reading and decoding one of `count` such rows, by its key."""
    with closing(_table([row] * count)) as database:
        query = f"select value from row where id = {count // 2}"
        return bare_s(lambda: json.loads(database.execute(query).fetchone()[0]), LOOKUPS_COUNT)


def top_s(count: int, limit: int) -> float:
    """Return the CPU time of selecting the `limit` largest of `count` rows, without an index."""
    with closing(_table([{"cost": number * 7919 % count} for number in range(count)])) as database:
        query = f"select value from row order by json_extract(value, '$.cost') desc limit {limit}"
        return bare_s(lambda: database.execute(query).fetchall())
