"""Test that SQLite finds a user's newest run and a name's newest success without reading other runs."""

import sqlite3
from contextlib import closing

import pytest

from ffd.plugins.ports import ListQuery
from ffd.plugins.store.history.name_indexes import INDEXES
from ffd.plugins.store.listings import listing_sql
from ffd.plugins.store.sqlite import history, schema


def steps_to_find_oldest(query: ListQuery, count: int) -> int:
    """Return how many instructions SQLite executes to find a run behind `count` failed runs of another user."""
    with closing(sqlite3.connect(":memory:")) as db:
        for statement in (*schema.TABLES, *history.TABLES):
            db.execute(statement)
        for name, (table, key) in INDEXES.items():
            db.execute(f"CREATE INDEX {name} ON {table}({key})")
        runs = [(1, "succeeded", "ana"), *((number, "failed", "bo") for number in range(2, count + 2))]
        db.executemany("INSERT INTO workflows VALUES(?1, 'p', 'lm', ?1, ?2, ?3, 0, 0, 0, 0, '', x'')", runs)
        steps = []
        db.set_progress_handler(lambda: steps.append(1), 1)
        assert [row[0] for row in db.execute(*listing_sql(schema.LISTING, query))] == [1]
        return len(steps)


@pytest.mark.parametrize(
    "filters", [{"name": "lm", "by": "ana"}, {"by": "ana"}, {"name": "lm", "states": ("succeeded",)}]
)
def test_the_cost_does_not_depend_on_the_number_of_other_runs(filters) -> None:
    query = ListQuery(project="p", limit=1, **filters)
    assert steps_to_find_oldest(query, 1_000) == steps_to_find_oldest(query, 10)
