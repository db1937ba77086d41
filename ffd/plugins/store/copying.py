"""The tables and columns that `ffd store copy` transfers.

The SQL stores share these definitions so that they export the same rows in the same order. `story` is the event log,
`meta` has the records, and `leaving` lists the workflows whose rows retention is still deleting.
"""

import msgspec


class Table(msgspec.Struct, frozen=True):
    """A table to copy between stores.

    Attributes:
        name: The SQL table name.
        columns: The column names, starting with the primary key.
        key_count: The number of primary key columns.
        page_count: The number of rows to transfer at a time.
    """

    name: str
    columns: tuple[str, ...]
    key_count: int = 1
    page_count: int = 500

    def select(self, schema: str = "") -> str:
        """Return a query that selects all rows in primary key order."""
        key = ", ".join(self.columns[: self.key_count])
        return f"SELECT {', '.join(self.columns)} FROM {schema}{self.name} ORDER BY {key}"


TABLES = {
    table.name: table
    for table in (
        Table("specs", ("digest", "row"), page_count=10),  # A spec can be several megabytes.
        Table(
            "workflows",
            (
                "id", "project", "name", "number", "state", "by", "live", "accepted_at_ms", "ended_at_ms", "keep_ms",
                "spec", "row",
            ),
        ),
        Table("tasks", ("workflow", "task", "row"), 2),
        Table("items", ("workflow", "task", "item", "row"), 3),
        Table("meta", ("name", "row")),
        Table("leaving", ("workflow", "spec")),
        Table("commits", ("number", "epoch", "at_ms", "entries", "payload", "digest")),
        Table("story", ("number", "idx", "workflow", "at_ms", "count", "spec", "digest", "events"), 2, 100),
        Table("audit", ("id", "user_hash", "project1", "project2", "project3", "row")),
        Table(
            "archived",
            ("id", "project", "name", "number", "state", "by", "accepted_at_ms", "ended_at_ms", "has_labels", "row"),
        ),
        Table("workflow_keys", ("key", "workflow"), 2, 5_000),
        Table("archived_keys", ("key", "workflow"), 2, 5_000),
        Table("migrations", ("step", "reached")),
    )
}  # fmt: skip
LIVE = TABLES["workflows"].columns.index("live")  # A boolean column, which SQLite returns as an integer.
