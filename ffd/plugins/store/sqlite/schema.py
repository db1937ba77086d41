"""Table definitions and SQL statements for the SQLite store. The `story` table holds the event log."""

from functools import cache

import msgspec

LAST_NUMBER = 2**63 - 1  # The highest possible commit number.

TABLES = (
    """CREATE TABLE commits(
        number INTEGER PRIMARY KEY, epoch INTEGER NOT NULL, at_ms INTEGER NOT NULL, entries INTEGER NOT NULL,
        payload BLOB NOT NULL, digest BLOB NOT NULL)""",
    """CREATE TABLE story(
        number INTEGER NOT NULL, idx INTEGER NOT NULL, workflow INTEGER NOT NULL, at_ms INTEGER NOT NULL,
        count INTEGER NOT NULL, spec TEXT NOT NULL, digest BLOB NOT NULL, events BLOB NOT NULL,
        PRIMARY KEY(number, idx)) WITHOUT ROWID""",
    "CREATE INDEX story_workflow ON story(workflow)",
    "CREATE INDEX story_spec ON story(spec) WHERE spec <> ''",
    "CREATE TABLE specs(digest TEXT PRIMARY KEY, row BLOB NOT NULL)",
    """CREATE TABLE workflows(
        id INTEGER PRIMARY KEY, project TEXT NOT NULL, name TEXT NOT NULL, number INTEGER NOT NULL,
        state TEXT NOT NULL, by TEXT NOT NULL, live INTEGER NOT NULL, accepted_at_ms INTEGER NOT NULL,
        ended_at_ms INTEGER NOT NULL, keep_ms INTEGER NOT NULL, spec TEXT NOT NULL, row BLOB NOT NULL)""",
    # Recovery scans this index, so its duration does not depend on the size of the history.
    "CREATE INDEX workflows_live ON workflows(id) WHERE live = 1",
    # SQLite appends the ID to every index, so the next three indexes return pages in ID order without sorting.
    "CREATE INDEX workflows_state ON workflows(state)",
    "CREATE INDEX workflows_project ON workflows(project)",
    "CREATE INDEX workflows_name ON workflows(name)",
    "CREATE INDEX workflows_handle ON workflows(number, name)",
    "CREATE INDEX workflows_spec ON workflows(spec)",
    "CREATE INDEX workflows_policy ON workflows(state, ended_at_ms) WHERE live = 0 AND keep_ms = 0",
    "CREATE INDEX workflows_kept ON workflows(ended_at_ms + keep_ms) WHERE live = 0 AND keep_ms > 0",
    "CREATE TABLE tasks(workflow INTEGER, task TEXT, row BLOB NOT NULL, PRIMARY KEY(workflow, task)) WITHOUT ROWID",
    """CREATE TABLE items(
        workflow INTEGER, task TEXT, item INTEGER, row BLOB NOT NULL, PRIMARY KEY(workflow, task, item)
        ) WITHOUT ROWID""",
    "CREATE TABLE meta(name TEXT PRIMARY KEY, row BLOB NOT NULL) WITHOUT ROWID",
    """CREATE TABLE lease(
        one INTEGER PRIMARY KEY CHECK(one = 1), epoch INTEGER NOT NULL, owner TEXT NOT NULL, address TEXT NOT NULL,
        renewals INTEGER NOT NULL, held INTEGER NOT NULL, locked INTEGER NOT NULL)""",
    "INSERT INTO lease VALUES(1, 0, '', '', 0, 0, 0)",
    # Expired workflows whose remaining rows are still being deleted.
    "CREATE TABLE leaving(workflow INTEGER PRIMARY KEY, spec TEXT NOT NULL)",
)


class Put(msgspec.Struct, frozen=True):
    """A template for a multi-row insert, `<head> VALUES (?, ...), (?, ...) <tail>`, with `width` values per row."""

    head: str
    width: int
    tail: str = ""


@cache
def put_sql(put: Put, row_count: int) -> str:
    row = f"({','.join('?' * put.width)})"
    return f"{put.head} VALUES {','.join([row] * row_count)} {put.tail}"


PUT_SPECS = Put("INSERT OR IGNORE INTO specs", 2)  # Specs are content-addressed, so an existing row is identical.
PUT_WORKFLOWS = Put(
    "INSERT INTO workflows",
    12,
    """ON CONFLICT(id) DO UPDATE SET live = excluded.live, project = excluded.project, name = excluded.name,
       number = excluded.number, state = excluded.state, by = excluded.by, accepted_at_ms = excluded.accepted_at_ms,
       ended_at_ms = excluded.ended_at_ms, keep_ms = excluded.keep_ms, row = excluded.row""",
)
PUT_TASKS = Put("REPLACE INTO tasks", 3)
PUT_ITEMS = Put("REPLACE INTO items", 4)
PUT_META = Put("REPLACE INTO meta", 2)
PUT_EVENT_LOG = Put("INSERT INTO story", 8)

LAST_COMMIT = "SELECT number, epoch, at_ms, entries, payload, digest FROM commits ORDER BY number DESC LIMIT 1"
PUT_COMMIT = "INSERT INTO commits VALUES(?, ?, ?, ?, ?, ?)"
LEASE = """SELECT epoch, owner, address, renewals, held, locked, (SELECT coalesce(max(number), 0) FROM commits)
    FROM lease"""
PUT_LEASE = "UPDATE lease SET epoch = ?, owner = ?, address = ?, renewals = ?, held = ?, locked = ?"
# Each commit checks this epoch, which keeps a former leader from writing.
FENCE = "SELECT epoch, (SELECT max(number) FROM commits) FROM lease"
# In the column `owner`, a tab and the lease's terms follow the name (see `lease.encode_holder`).
RELEASE = """UPDATE lease SET held = 0
    WHERE epoch = ? AND substr(owner, 1, instr(owner || char(9), char(9)) - 1) = ?"""

LIVE_WORKFLOWS = "SELECT id, row FROM workflows WHERE live = 1 ORDER BY id"
LIVE_TASKS = """SELECT t.workflow, t.task, t.row FROM workflows w CROSS JOIN tasks t ON t.workflow = w.id
    WHERE w.live = 1 ORDER BY w.id, t.task"""
LIVE_ITEMS = """SELECT i.workflow, i.task, i.item, i.row FROM workflows w CROSS JOIN items i ON i.workflow = w.id
    WHERE w.live = 1 ORDER BY w.id, i.task, i.item"""
LIVE_SPECS = """SELECT digest, row FROM specs
    WHERE digest IN (SELECT spec FROM workflows WHERE live = 1) ORDER BY digest"""
REMOVE_META = "DELETE FROM meta WHERE name IN (SELECT value FROM json_each(?1))"
META = "SELECT name, row FROM meta WHERE name < '~' ORDER BY name"  # omits the records
META_RANGE = "SELECT name, row FROM meta WHERE name >= ?1 AND name < ?2 ORDER BY name {order} LIMIT ?3"

# Selects (kind, name, item, row). A single statement guarantees a consistent snapshot.
WORKFLOW = """
    SELECT 'workflow', '', 0, row FROM workflows WHERE id = ?1
    UNION ALL SELECT 'spec', s.digest, 0, s.row FROM workflows w JOIN specs s ON s.digest = w.spec WHERE w.id = ?1
    UNION ALL SELECT 'task', t.task, 0, t.row FROM workflows w JOIN tasks t ON t.workflow = w.id WHERE w.id = ?1
    UNION ALL SELECT 'item', i.task, i.item, i.row FROM workflows w JOIN items i ON i.workflow = w.id WHERE w.id = ?1"""

HEADS = "SELECT id, row FROM workflows WHERE id IN (SELECT value FROM json_each(?1))"
LISTING = "SELECT id, project, name, number, state, by, live, accepted_at_ms, ended_at_ms, keep_ms FROM workflows"

ENTRY = "SELECT e.number, e.idx, e.workflow, e.at_ms, e.count, e.spec, e.digest, e.events, s.row FROM story e"
# Starts at the entry that contains the given position, or at the next entry. Skips the remaining events of deleted
# workflows, which `ffd fsck` would otherwise report after an interrupted sweep.
EVENT_LOG = f"""{ENTRY} LEFT JOIN specs s ON s.digest = e.spec
    WHERE (e.number, e.idx) >= (?1, coalesce((SELECT max(idx) FROM story WHERE number = ?1 AND idx <= ?2), ?2))
    AND e.workflow NOT IN (SELECT workflow FROM leaving) ORDER BY e.number, e.idx LIMIT ?3"""
CLUSTER_EVENT_LOG = f"""{ENTRY} INDEXED BY story_workflow LEFT JOIN specs s ON s.digest = e.spec
    WHERE e.workflow = 0 AND (e.number, e.idx) > (?1, ?2) AND e.spec = '' AND instr(e.events, ?4)
    ORDER BY e.number, e.idx LIMIT ?3"""
_WORKFLOW_ENTRY = f"{ENTRY} INDEXED BY story_workflow LEFT JOIN specs s ON s.digest = e.spec"
_WORKFLOW_ENTRIES_FROM = f"""{_WORKFLOW_ENTRY} WHERE e.workflow = ?4 AND (e.number, e.idx) >= (?1, coalesce(
        (SELECT max(idx) FROM story WHERE workflow = ?4 AND number = ?1 AND idx <= ?2), ?2))"""
WORKFLOW_EVENT_LOG = f"{_WORKFLOW_ENTRIES_FROM} ORDER BY e.number, e.idx LIMIT ?3"
WORKFLOW_EVENT_LOG_BACKWARDS = f"""{_WORKFLOW_ENTRY} WHERE e.workflow = ?4 AND (e.number, e.idx) < (?1, ?2)
    ORDER BY e.number DESC, e.idx DESC LIMIT ?3"""


def workflow_event_search(markers_count: int) -> str:
    """Return `WORKFLOW_EVENT_LOG` for the entries that contain one of the further parameters."""
    condition = " OR ".join(f"instr(e.events, ?{5 + index})" for index in range(markers_count))
    return f"{_WORKFLOW_ENTRIES_FROM} AND ({condition}) ORDER BY e.number, e.idx LIMIT ?3"


# Select expired workflows in order of expiry, using either the default retention period or the workflow's own.
EXPIRED_BY_POLICY = """SELECT ended_at_ms + ?1, id FROM workflows WHERE live = 0 AND keep_ms = 0 AND state = ?2
    AND ended_at_ms <= ?3 - ?1 ORDER BY ended_at_ms, id LIMIT ?4"""
EXPIRED_BY_TTL = """SELECT ended_at_ms + keep_ms, id FROM workflows WHERE live = 0 AND keep_ms > 0
    AND ended_at_ms + keep_ms <= ?1 ORDER BY ended_at_ms + keep_ms, id LIMIT ?2"""
LISTINGS = f"{LISTING} WHERE id IN (SELECT value FROM json_each(?1))"
# Selects those of the workflows ?1 that have at most ?2 rows in each table. The limit of 256 KiB for the definition
# and the events, which include all outputs, bounds the memory of a bulk read.
SMALL_WORKFLOWS = """SELECT id, spec, row FROM workflows x WHERE id IN (SELECT value FROM json_each(?1))
    AND NOT EXISTS (SELECT 1 FROM tasks WHERE workflow = x.id LIMIT 1 OFFSET ?2)
    AND NOT EXISTS (SELECT 1 FROM items WHERE workflow = x.id LIMIT 1 OFFSET ?2)
    AND NOT EXISTS (SELECT 1 FROM story WHERE workflow = x.id LIMIT 1 OFFSET ?2)
    AND (SELECT length(row) FROM specs WHERE digest = x.spec) + (SELECT sum(size) FROM (
        SELECT length(events) AS size FROM story WHERE workflow = x.id LIMIT ?2) e) <= 262144"""
IS_UNCHANGED = "SELECT 1 FROM workflows WHERE id = ?1 AND live = 0 AND ended_at_ms = ?2"
UNLIST = (
    "INSERT OR IGNORE INTO leaving SELECT id, spec FROM workflows WHERE id IN (SELECT value FROM json_each(?1))",
    "DELETE FROM workflows WHERE id IN (SELECT value FROM json_each(?1))",
)
NEXT_LEAVING = "SELECT workflow, spec FROM leaving ORDER BY workflow LIMIT ?1"
_ANY = "IN (SELECT value FROM json_each(?1))"
# Each statement deletes at most ?2 rows of the workflows ?1. The text column comes first, because SQLite would
# otherwise look up only the workflow, and scan all its rows for each slice.
REMOVE_ROWS = tuple(
    f"DELETE FROM {table} WHERE ({key}) IN (SELECT {key} FROM {table} WHERE workflow {_ANY} LIMIT ?2)"
    for table, key in (
        ("items", "task, item, workflow"),
        ("tasks", "task, workflow"),
        ("story", "number, idx"),
        ("workflow_keys", "key, workflow"),
    )
)
FINISH_DELETION = f"DELETE FROM leaving WHERE workflow {_ANY}"
SPEC_IS_USED = "EXISTS(SELECT 1 FROM workflows WHERE spec = value) OR value IN (SELECT spec FROM leaving)"
UNUSED_SPECS = f"SELECT value FROM json_each(?1) WHERE NOT ({SPEC_IS_USED})"
REMOVE_SPEC = (f"DELETE FROM specs WHERE digest {_ANY}", f"DELETE FROM story WHERE spec {_ANY} AND spec <> ''")
# The floor is the oldest commit that has a workflow event. Commits before the floor can be deleted. So can single-event
# entries with prefix ?3, if a later entry with prefix ?4 supersedes them and is also before the floor.
FLOOR = """SELECT coalesce((SELECT number FROM story WHERE workflow <> 0 ORDER BY number, idx LIMIT 1),
    (SELECT max(number) FROM commits), 0)"""
TRIM_EVENT_LOG = """DELETE FROM story WHERE (number, idx) IN (SELECT number, idx FROM story INDEXED BY story_workflow
    WHERE workflow = 0 AND number < ?1 AND count = 1 AND substr(events, 1, length(?3)) = ?3 AND (number, idx) < (
        SELECT number, idx FROM story INDEXED BY story_workflow
        WHERE workflow = 0 AND number < ?1 AND count = 1 AND substr(events, 1, length(?4)) = ?4
        ORDER BY number DESC, idx DESC LIMIT 1) LIMIT ?2)"""
TRIM_COMMITS = """DELETE FROM commits WHERE number < ?1
    AND number < (SELECT number FROM commits ORDER BY number LIMIT 1) + ?2"""

# Integrity checks.
COMMITS = (
    "SELECT number, epoch, at_ms, entries, payload, digest FROM commits WHERE number >= ?1 ORDER BY number LIMIT ?2"
)
ENTRIES = """SELECT number, idx, workflow, at_ms, count, spec, digest, events FROM story
    WHERE number BETWEEN ?1 AND ?2 ORDER BY number, idx"""
FIRST_COMMIT = "SELECT coalesce(min(number), 0) FROM commits"
SPEC_ROW = "SELECT row FROM specs WHERE digest = ?"
COMMIT_DIGEST = "SELECT digest FROM commits WHERE number = ?"
WORKFLOW_EXISTS = "SELECT 1 FROM workflows WHERE id = ?"
