"""The indexes that find a user's newest run, or a name's newest success, among stored and archived workflows.

Each index has one key that joins several columns, such as `project:name:by`, so only a query with all of them uses it.
An index of separate columns would also be chosen for a query with only some of them, which would then have to sort all
its matches. A database gets missing indexes when it is opened.
"""

from typing import Any

KEYS = (("project", "name", "by"), ("project", "name", "state"), ("project", "by"))
ORDER = "id + 0"  # With `id`, Postgres would walk the primary key if most runs have the same key.


def _expression(columns: tuple[str, ...]) -> str:
    return " || ':' || ".join(columns)  # Only the last column can contain a colon.


# The table and the expressions of each index, by its name.
INDEXES = {
    f"{table}_{'_'.join(columns)}": (table, f"({_expression(columns)}), ({ORDER})")
    for table in ("workflows", "archived")
    for columns in KEYS
}


def equalities(values: dict[str, Any]) -> tuple[dict[str, Any], str]:
    """Return the SQL conditions that compare columns with these values, and the expression that sorts by ID.

    Empty values are left out. If an index has a key of some of the columns, the first condition is on that key.
    """
    given = {column: value for column, value in values.items() if value}
    for columns in KEYS:
        if given.keys() >= set(columns) and "number" not in given:
            others = {f"{column} = ?": value for column, value in given.items() if column not in columns}
            return {f"{_expression(columns)} = ?": ":".join(given[column] for column in columns), **others}, ORDER
    return {f"{column} = ?": value for column, value in given.items()}, "id"
