"""Fill a Postgres database with millions of finished tasks by copying the rows of a few real runs.

The copies differ only in workflow IDs, run and commit numbers, and timestamps. They are spread over four weeks, like
the history that retention would keep.
"""

from collections.abc import Iterator

import asyncpg

from ffd.plugins.store.postgres import schema

WEEKS_COUNT = 4
BATCH_SIZE = 20  # Copies inserted per statement.
# _COPIED maps each table to the SELECT list and ORDER BY columns used to copy its rows.
_AGO = f"({WEEKS_COUNT - 1} - $COPY * {WEEKS_COUNT} / $COPIES)"
_COPIED = {
    "commits": (
        f"week - {_AGO}, number + copy * $COMMITS, epoch, at_ms - {_AGO} * {schema.WEEK_MS}, entries, payload, digest",
        "number",
    ),
    "story": (
        f"""week - {_AGO}, number + copy * $COMMITS, idx, workflow - $EARLIER,
        at_ms - {_AGO} * {schema.WEEK_MS}, count, spec, digest, events""",
        "number, idx",
    ),
    "workflows": (
        f"""id - $EARLIER, project, name, number - $EARLIER, state, by, live,
        accepted_at_ms - {_AGO} * {schema.WEEK_MS}, ended_at_ms - {_AGO} * {schema.WEEK_MS}, keep_ms, spec, row""",
        "id",
    ),
    "tasks": ("workflow - $EARLIER, task, row", "workflow, task"),
    "items": ("workflow - $EARLIER, task, item, row", "workflow, task, item"),
}


async def populate(dsn: str, tasks_count: int) -> int:
    """Copy the stored workflows until there are at least `tasks_count` finished tasks, and return the total."""
    db = await asyncpg.connect(dsn)
    try:
        await db.execute("SET synchronous_commit = off; SET work_mem = '256MB'")
        for setting in ("autovacuum = off", "max_wal_size = '16GB'"):
            await db.execute(f"ALTER SYSTEM SET {setting}")
        await db.execute("SELECT pg_reload_conf()")
        existing = await db.fetchval("SELECT count(*) FROM ffd.items")
        copies = -(-tasks_count // existing) - 1
        substitutions = {
            "$COPIES": copies,
            "$COPY": "copy",
            "$COMMITS": await db.fetchval("SELECT max(number) FROM ffd.commits"),
            "$EARLIER": f"({copies} - copy) * {await db.fetchval('SELECT count(*) FROM ffd.workflows')}",
        }
        for table in _COPIED:
            where = "WHERE workflow > 0" if table == "story" else ""
            await db.execute(f"CREATE TEMP TABLE {table} AS SELECT * FROM ffd.{table} {where}")
        for table in schema.HISTORY:  # Renumber the original commits so that they come after the copies.
            await db.execute(f"UPDATE ffd.{table} SET number = number + {copies} * {substitutions['$COMMITS']}")
            (week,) = {week for (week,) in await db.fetch(schema.WEEKS, f"ffd.{table}")}
            for earlier in range(week - WEEKS_COUNT + 1, week):
                await db.execute(schema.ADD_WEEK.format(table=table, week=earlier))
        for statement in _statements(substitutions):
            for first in range(0, copies, BATCH_SIZE):
                await db.execute(statement, first, min(first + BATCH_SIZE, copies) - 1, timeout=600)
        for table in _COPIED:
            await db.execute(f"VACUUM (ANALYZE) ffd.{table}", timeout=1800)
        await db.execute("ALTER SYSTEM RESET ALL")
        await db.execute("SELECT pg_reload_conf()")
        await db.execute("CHECKPOINT", timeout=600)
        total: int = await db.fetchval("SELECT count(*) FROM ffd.items", timeout=600)
        return total
    finally:
        await db.close()


def _statements(substitutions: dict[str, object]) -> Iterator[str]:
    """Yield an INSERT statement for each table. Parameters $1 and $2 are the indexes of the first and last copy."""
    for table, (columns, order) in _COPIED.items():
        for name, number in substitutions.items():
            columns = columns.replace(name, str(number))
        copies = "generate_series($1::bigint, $2::bigint) AS copy"
        ordered = ", ".join(f"{table}.{column.strip()}" for column in order.split(","))
        yield f"INSERT INTO ffd.{table} SELECT {columns} FROM {copies}, pg_temp.{table} ORDER BY copy, {ordered}"
