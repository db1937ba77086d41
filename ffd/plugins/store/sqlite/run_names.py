"""Read the names of the latest runs for shell completion, which has no time to import the store."""

import sqlite3
from contextlib import closing
from pathlib import Path

LOCK_WAIT_S = 0.2


def read_run_names(state_dir: str, project: str, name: str, limit: int) -> list[tuple[str, str]] | None:
    """Return the handle and state of the latest runs, newest first, or None if the database cannot be read.

    `project` and `name` must match exactly, unless they are empty. `schema` defines the table.
    """
    filters = {column: value for column, value in (("project", project), ("name", name)) if value}
    conditions = " AND ".join(f"{column} = ?" for column in filters) or "1"
    sql = f"SELECT name || '.' || number, state FROM workflows WHERE {conditions} ORDER BY id DESC LIMIT ?"
    uri = f"{Path(state_dir, 'ffd.db').absolute().as_uri()}?mode=ro"
    try:
        with closing(sqlite3.connect(uri, uri=True, timeout=LOCK_WAIT_S)) as db:
            return db.execute(sql, (*filters.values(), limit)).fetchall()
    except sqlite3.Error:
        return None
