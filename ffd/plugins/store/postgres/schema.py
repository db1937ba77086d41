"""Table definitions and SQL statements for the Postgres store.

The tables are in a schema named `ffd` and match those in `sqlite.schema`, with two differences:

* The `fence` table has one row, which holds the leader's epoch. Each commit locks that row and checks the epoch. The
  row is separate from `lease` so that a lease renewal never waits for a commit.
* `commits` and `story` (the event log) are partitioned by week, so that retention can drop a whole week at once.
"""

from collections.abc import Sequence
from functools import cache

from ffd.plugins.store.copying import TABLES as COPIED_TABLES

WEEK_MS = 7 * 86_400_000
LAST_NUMBER = 2**63 - 1  # The highest possible commit number.
KEPT_WEEK = -1  # The partition that preserves non-workflow events after their week is dropped.
HISTORY = ("commits", "story")  # The partitioned tables.

# The first statement avoids CREATE SCHEMA IF NOT EXISTS, which needs a privilege even if the schema exists.
# `leaving` lists the expired workflows whose remaining rows are still being deleted (see `retention`).
TABLES = f"""
DO $$ BEGIN IF to_regnamespace('ffd') IS NULL THEN CREATE SCHEMA ffd; END IF; END $$;
CREATE TABLE ffd.commits(
    week integer NOT NULL, number bigint NOT NULL, epoch bigint NOT NULL, at_ms bigint NOT NULL,
    entries integer NOT NULL, payload bytea NOT NULL, digest bytea NOT NULL,
    PRIMARY KEY(number, week)) PARTITION BY LIST(week);
CREATE TABLE ffd.story(
    week integer NOT NULL, number bigint NOT NULL, idx integer NOT NULL, workflow bigint NOT NULL,
    at_ms bigint NOT NULL, count integer NOT NULL, spec text COLLATE "C" NOT NULL, digest bytea NOT NULL,
    events bytea NOT NULL,
    PRIMARY KEY(number, idx, week)) PARTITION BY LIST(week);
CREATE INDEX story_workflow ON ffd.story(workflow, number, idx);
CREATE INDEX story_spec ON ffd.story(spec) WHERE spec <> '';
CREATE TABLE ffd.story_kept PARTITION OF ffd.story FOR VALUES IN ({KEPT_WEEK});
CREATE TABLE ffd.specs(digest text COLLATE "C" PRIMARY KEY, row bytea NOT NULL);
CREATE TABLE ffd.workflows(
    id bigint PRIMARY KEY, project text COLLATE "C" NOT NULL, name text COLLATE "C" NOT NULL, number bigint NOT NULL,
    state text COLLATE "C" NOT NULL, by text COLLATE "C" NOT NULL, live boolean NOT NULL,
    accepted_at_ms bigint NOT NULL, ended_at_ms bigint NOT NULL,
    keep_ms bigint NOT NULL, spec text COLLATE "C" NOT NULL, row bytea NOT NULL
    ) WITH (fillfactor = 80);
CREATE INDEX workflows_live ON ffd.workflows(id) WHERE live;
CREATE INDEX workflows_state ON ffd.workflows(state, id);
CREATE INDEX workflows_project ON ffd.workflows(project, id);
CREATE INDEX workflows_name ON ffd.workflows(name, id);
CREATE INDEX workflows_handle ON ffd.workflows(number, name, id);
CREATE INDEX workflows_spec ON ffd.workflows(spec);
CREATE INDEX workflows_policy ON ffd.workflows(state, ended_at_ms) WHERE NOT live AND keep_ms = 0;
CREATE INDEX workflows_kept ON ffd.workflows((ended_at_ms + keep_ms)) WHERE NOT live AND keep_ms > 0;
CREATE TABLE ffd.tasks(
    workflow bigint, task text COLLATE "C", row bytea NOT NULL, PRIMARY KEY(workflow, task)) WITH (fillfactor = 80);
CREATE TABLE ffd.items(
    workflow bigint, task text COLLATE "C", item bigint, row bytea NOT NULL, PRIMARY KEY(workflow, task, item)
    ) WITH (fillfactor = 80);
CREATE TABLE ffd.meta(name text COLLATE "C" PRIMARY KEY, row bytea NOT NULL) WITH (fillfactor = 50);
CREATE TABLE ffd.leaving(workflow bigint PRIMARY KEY, spec text COLLATE "C" NOT NULL);
CREATE TABLE ffd.lease(
    epoch bigint NOT NULL, owner text NOT NULL, address text NOT NULL, renewals bigint NOT NULL, held boolean NOT NULL
    ) WITH (fillfactor = 50);
CREATE TABLE ffd.fence(epoch bigint NOT NULL);
CREATE TABLE ffd.format(number integer NOT NULL);
ALTER TABLE ffd.lease REPLICA IDENTITY FULL;
ALTER TABLE ffd.fence REPLICA IDENTITY FULL;
ALTER TABLE ffd.format REPLICA IDENTITY FULL;
INSERT INTO ffd.lease VALUES(0, '', '', 0, false);
INSERT INTO ffd.fence VALUES(0);
"""
TABLES_EXIST = "SELECT to_regclass('ffd.format') IS NOT NULL"
HAS_CREATE_PRIVILEGE = """SELECT CASE WHEN to_regnamespace('ffd') IS NULL
    THEN has_database_privilege(current_database(), 'CREATE') ELSE has_schema_privilege('ffd', 'CREATE') END"""
# Adding and dropping partitions requires ownership, either directly or as a member of the owning role.
OTHER_OWNER = """SELECT relowner::regrole::text FROM pg_class
    WHERE oid IN ('ffd.commits'::regclass, 'ffd.story'::regclass) AND NOT pg_has_role(relowner, 'USAGE') LIMIT 1"""
# Once a table is published for logical replication, Postgres rejects updates unless it has a replica identity.
WITHOUT_IDENTITY = """SELECT relname FROM pg_class WHERE relreplident = 'd'
    AND oid IN ('ffd.lease'::regclass, 'ffd.fence'::regclass, 'ffd.format'::regclass) ORDER BY relname"""
MISSING_RELATIONS = "SELECT name FROM unnest($1::text[]) name WHERE to_regclass('ffd.' || name) IS NULL"
SET_IDENTITY = "ALTER TABLE ffd.{table} REPLICA IDENTITY FULL"
# Schema changes wait for other users of a table and block later queries meanwhile, so the wait must be short.
SHORT_LOCK_TIMEOUT = "SET LOCAL lock_timeout = '500ms'"
IS_REPLICA = "SELECT pg_is_in_recovery()"
FORMAT = "SELECT number FROM ffd.format"
PUT_FORMAT = "INSERT INTO ffd.format VALUES($1)"
SET_FORMAT = "UPDATE ffd.format SET number = $1"

# ---------------------------------------------------------------------------------------------------------- one commit

# Parameters: $1 epoch, $2 number, $3 week, $4 at_ms, $5 entries, $6 payload, $7 digest. $8, $9 and $10 are the
# week, digest and number of the previous commit.
# Every write selects from `gate`, which is empty unless the epoch is current and the previous commit matches.
# Concurrent retries of the same commit conflict on its primary key.
_FENCE = "fence AS MATERIALIZED (SELECT FROM ffd.fence WHERE epoch = $1 FOR NO KEY UPDATE)"
_GATE = """gate AS MATERIALIZED (SELECT FROM fence WHERE EXISTS (
    SELECT FROM ffd.commits WHERE number = $10::bigint AND week = $8::integer AND digest = $9::bytea))"""
_FIRST_GATE = """gate AS MATERIALIZED (SELECT FROM fence
    WHERE $8::integer = 0 AND $9::bytea IS NOT NULL AND $10::bigint = 0 AND NOT EXISTS (SELECT FROM ffd.commits))"""
_FIXED_COUNT = 10
_COMMIT = "INSERT INTO ffd.commits SELECT $3, $2, $1, $4, $5, $6, $7 FROM gate"

# The column types of the tables in `history`.
HISTORY_TYPES = {
    "audit": ("text", "text", "text", "text", "text", "bytea"),
    "archived": ("bigint", "text", "text", "bigint", "text", "text", "bigint", "bigint", "smallint", "bytea"),
    "workflow_keys": ("bytea", "bigint"),
    "archived_keys": ("bytea", "bigint"),
}


def _history_put(table: str) -> tuple[tuple[str, ...], str]:
    columns = COPIED_TABLES[table].columns[COPIED_TABLES[table].key_count :]
    updates = ", ".join(f"{column} = excluded.{column}" for column in columns)
    conflict = f"ON CONFLICT(id) DO UPDATE SET {updates}" if columns else "ON CONFLICT DO NOTHING"
    return HISTORY_TYPES[table], f"INSERT INTO ffd.{table} SELECT new.* FROM gate, {{new}} {conflict}"


# The optional parts of a commit, as (column types, statement). Each column is passed as an array. `{new}` stands for
# the table of those arrays, whose columns are named c1, c2 and so on.
_PUTS = {
    "specs": (("text", "bytea"), "INSERT INTO ffd.specs SELECT new.* FROM gate, {new} ON CONFLICT DO NOTHING"),
    "workflows": (
        ("bigint", "text", "text", "bigint", "text", "text", "boolean", "bigint", "bigint", "bigint", "text", "bytea"),
        """INSERT INTO ffd.workflows SELECT new.* FROM gate, {new} ON CONFLICT(id) DO UPDATE SET live = excluded.live,
        project = excluded.project, name = excluded.name, number = excluded.number, state = excluded.state,
        by = excluded.by, accepted_at_ms = excluded.accepted_at_ms, ended_at_ms = excluded.ended_at_ms,
        keep_ms = excluded.keep_ms, row = excluded.row""",
    ),
    "tasks": (
        ("bigint", "text", "bytea"),
        """INSERT INTO ffd.tasks SELECT new.* FROM gate, {new}
        ON CONFLICT(workflow, task) DO UPDATE SET row = excluded.row""",
    ),
    "items": (
        ("bigint", "text", "bigint", "bytea"),
        """INSERT INTO ffd.items SELECT new.* FROM gate, {new}
        ON CONFLICT(workflow, task, item) DO UPDATE SET row = excluded.row""",
    ),
    "meta": (
        ("text", "bytea"),
        "INSERT INTO ffd.meta SELECT new.* FROM gate, {new} ON CONFLICT(name) DO UPDATE SET row = excluded.row",
    ),
    "removed": (("text",), "DELETE FROM ffd.meta USING gate, {new} WHERE meta.name = new.c1"),
    "story": (
        ("integer", "bigint", "integer", "text", "bytea", "bytea"),
        """INSERT INTO ffd.story SELECT $3, $2, new.c1, new.c2, $4, new.c3, new.c4, new.c5, new.c6 FROM gate, {new}""",
    ),
    "format": (("integer",), "UPDATE ffd.format SET number = new.c1 FROM gate, {new} WHERE format.number < new.c1"),
    **{table: _history_put(table) for table in HISTORY_TYPES},
    "removed_audit": (("text",), "DELETE FROM ffd.audit USING gate, {new} WHERE id = new.c1"),
    "removed_archived": (("bigint",), "DELETE FROM ffd.archived USING gate, {new} WHERE id = new.c1"),
    "removed_archived_keys": (("bigint",), "DELETE FROM ffd.archived_keys USING gate, {new} WHERE workflow = new.c1"),
}  # fmt: skip


@cache
def commit_sql(is_first: bool, parts: Sequence[str]) -> str:
    """Build a single SQL statement that writes an entire commit.

    Set `is_first` for the first commit in an empty database. `parts` names the writes to include, such as "tasks" or
    "items" (the keys of `_PUTS`). The statement takes one array parameter per column of each part, starting at $11.
    """
    steps, parameter_count = [_FENCE, _FIRST_GATE if is_first else _GATE], _FIXED_COUNT
    for name in parts:
        types, put = _PUTS[name]
        arrays = ", ".join(f"${parameter_count + n}::{kind}[]" for n, kind in enumerate(types, 1))
        columns = ", ".join(f"c{n}" for n in range(1, len(types) + 1))
        steps.append(f"put_{name} AS ({put.format(new=f'unnest({arrays}) AS new({columns})')})")
        parameter_count += len(types)
    return f"WITH {', '.join(steps)} {_COMMIT}"


LAST_COMMIT = """SELECT week, number, epoch, at_ms, entries, payload, digest FROM ffd.commits
    ORDER BY number DESC LIMIT 1"""
FENCE = "SELECT epoch FROM ffd.fence FOR NO KEY UPDATE"
EPOCH = "SELECT epoch FROM ffd.fence"
EXISTING = "SELECT id FROM ffd.workflows WHERE id = ANY($1::bigint[])"

# ----------------------------------------------------------------------------------------------------------- the lease

LEASE = """SELECT epoch, owner, address, renewals, held, coalesce((SELECT max(number) FROM ffd.commits), 0) AS number,
    current_setting('synchronous_commit') AS synchronous_commit FROM ffd.lease"""
PUT_LEASE = "UPDATE ffd.lease SET epoch = $1, owner = $2, address = $3, renewals = $4, held = true"
PUT_FENCE = "UPDATE ffd.fence SET epoch = $1"
# In the column `owner`, a tab and the lease's terms follow the name (see `lease.encode_holder`).
_IS_HOLDER = "epoch = $1 AND split_part(owner, chr(9), 1) = split_part($2, chr(9), 1)"
# The key of the advisory lock that the leader's session keeps: "ffd" in ASCII, followed by the epoch.
_SESSION_KEY = f"{0x666664 << 32} + $1::bigint"
LOCK_SESSION = f"SELECT pg_advisory_unlock_all(), pg_try_advisory_lock_shared({_SESSION_KEY})"
IS_SESSION_GONE = f"SELECT pg_try_advisory_xact_lock({_SESSION_KEY})"
RENEW = f"""UPDATE ffd.lease SET renewals = renewals + 1, owner = $2, address = $3 WHERE {_IS_HOLDER} AND held
    RETURNING coalesce((SELECT max(number) FROM ffd.commits), 0), current_setting('synchronous_commit')"""
# The idle timeout does not apply while the server waits for the rest of a statement. This ends the sessions that hang
# in that state while they lock the lease or the fence.
END_HUNG_SESSIONS = """SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE datname = current_database() AND usename = session_user AND state = 'active' AND wait_event = 'ClientRead'
    AND backend_xid IS NOT NULL AND state_change < now() - interval '5s' AND pid IN (
        SELECT pid FROM pg_locks WHERE relation IN ('ffd.fence'::regclass, 'ffd.lease'::regclass)
        AND mode IN ('RowShareLock', 'RowExclusiveLock')) AND query NOT LIKE 'COPY %'"""
END_LEASE = "UPDATE ffd.lease SET epoch = greatest(epoch, $1), held = false"
RAISE_FENCE = "UPDATE ffd.fence SET epoch = greatest(epoch, $1)"
RELEASE = f"UPDATE ffd.lease SET held = false WHERE {_IS_HOLDER}"

# ------------------------------------------------------------------------------------------------------------- reading

LIVE_WORKFLOWS = "SELECT id, row FROM ffd.workflows WHERE live ORDER BY id"
LIVE_TASKS = """SELECT t.workflow, t.task, t.row FROM ffd.workflows w JOIN ffd.tasks t ON t.workflow = w.id
    WHERE w.live ORDER BY t.workflow, t.task"""
LIVE_ITEMS = """SELECT i.workflow, i.task, i.item, i.row FROM ffd.workflows w JOIN ffd.items i ON i.workflow = w.id
    WHERE w.live ORDER BY i.workflow, i.task, i.item"""
LIVE_SPECS = """SELECT digest, row FROM ffd.specs WHERE digest IN (SELECT spec FROM ffd.workflows WHERE live)
    ORDER BY digest"""
META = "SELECT name, row FROM ffd.meta WHERE name < '~' ORDER BY name"  # omits the records
META_RANGE = "SELECT name, row FROM ffd.meta WHERE name >= $1 AND name < $2 ORDER BY name {order} LIMIT $3"

# Selects (kind, name, item, row). A single statement guarantees a consistent snapshot.
WORKFLOW = """
    SELECT 'workflow' AS kind, '' COLLATE "C" AS name, 0::bigint AS item, row FROM ffd.workflows WHERE id = $1
    UNION ALL SELECT 'spec', s.digest, 0, s.row
        FROM ffd.workflows w JOIN ffd.specs s ON s.digest = w.spec WHERE w.id = $1
    UNION ALL SELECT 'task', t.task, 0, t.row FROM ffd.workflows w JOIN ffd.tasks t ON t.workflow = w.id WHERE w.id = $1
    UNION ALL SELECT 'item', i.task, i.item, i.row
        FROM ffd.workflows w JOIN ffd.items i ON i.workflow = w.id WHERE w.id = $1
    ORDER BY name, item"""
HEADS = "SELECT id, row FROM ffd.workflows WHERE id = ANY($1::bigint[])"
LISTING = "SELECT id, project, name, number, state, by, live, accepted_at_ms, ended_at_ms, keep_ms FROM ffd.workflows"

_ENTRY = """SELECT e.number, e.idx, e.workflow, e.at_ms, e.count, e.spec, e.digest, e.events, s.row
    FROM ffd.story e LEFT JOIN ffd.specs s ON s.digest = e.spec AND e.spec <> ''"""
# Starts at the entry that contains the given position, or at the next entry. Skips the remaining events of deleted
# workflows, which `ffd fsck` would otherwise report after an interrupted sweep.
EVENT_LOG = f"""{_ENTRY} WHERE (e.number, e.idx) >= ($1::bigint, coalesce(
        (SELECT max(idx) FROM ffd.story WHERE number = $1 AND idx <= $2::bigint), $2::bigint))
    AND e.workflow NOT IN (SELECT workflow FROM ffd.leaving) ORDER BY e.number, e.idx LIMIT $3"""
CLUSTER_EVENT_LOG = f"""{_ENTRY} WHERE e.workflow = 0 AND (e.number, e.idx) > ($1::bigint, $2::bigint)
    AND e.spec = '' AND position($4::bytea IN e.events) > 0 ORDER BY e.number, e.idx LIMIT $3"""
_WORKFLOW_ENTRIES_FROM = f"""{_ENTRY} WHERE e.workflow = $4 AND (e.number, e.idx) >= ($1::bigint, coalesce(
        (SELECT max(idx) FROM ffd.story WHERE workflow = $4 AND number = $1 AND idx <= $2::bigint), $2::bigint))"""
WORKFLOW_EVENT_LOG = f"{_WORKFLOW_ENTRIES_FROM} ORDER BY e.number, e.idx LIMIT $3"
WORKFLOW_EVENT_SEARCH = f"""{_WORKFLOW_ENTRIES_FROM}
    AND (SELECT bool_or(position(marker IN e.events) > 0) FROM unnest($5::bytea[]) marker)
    ORDER BY e.number, e.idx LIMIT $3"""
WORKFLOW_EVENT_LOG_BACKWARDS = f"""{_ENTRY} WHERE e.workflow = $4 AND (e.number, e.idx) < ($1::bigint, $2::bigint)
    ORDER BY e.number DESC, e.idx DESC LIMIT $3"""

COMMITS = """SELECT number, epoch, at_ms, entries, payload, digest FROM ffd.commits WHERE number >= $1
    ORDER BY number LIMIT $2"""
ENTRIES = """SELECT number, idx, workflow, at_ms, count, spec, digest, events FROM ffd.story
    WHERE number BETWEEN $1 AND $2 ORDER BY number, idx"""
FIRST_COMMIT = "SELECT coalesce(min(number), 0) FROM ffd.commits"
SPEC_ROWS = "SELECT digest, row FROM ffd.specs WHERE digest = ANY($1::text[])"
COMMIT_DIGEST = "SELECT digest FROM ffd.commits WHERE number = $1"

# ----------------------------------------------------------------------------------------------------------- retention

# Select expired workflows in order of expiry, using either the default retention period or the workflow's own.
EXPIRED_BY_POLICY = """SELECT ended_at_ms + $1::bigint, id FROM ffd.workflows
    WHERE NOT live AND keep_ms = 0 AND state = $2
    AND ended_at_ms <= $3::bigint - $1::bigint ORDER BY ended_at_ms, id LIMIT $4"""
EXPIRED_BY_TTL = """SELECT ended_at_ms + keep_ms, id FROM ffd.workflows WHERE NOT live AND keep_ms > 0
    AND ended_at_ms + keep_ms <= $1 ORDER BY ended_at_ms + keep_ms, id LIMIT $2"""
LISTINGS = f"{LISTING} WHERE id = ANY($1::bigint[])"
# Selects those of the workflows $1 that have at most $2 rows in each table. The limit of 256 KiB for the definition
# and the events, which include all outputs, bounds the memory of a bulk read.
SMALL_WORKFLOWS = """SELECT id, spec, row FROM ffd.workflows x WHERE id = ANY($1::bigint[])
    AND NOT EXISTS (SELECT 1 FROM ffd.tasks WHERE workflow = x.id LIMIT 1 OFFSET $2)
    AND NOT EXISTS (SELECT 1 FROM ffd.items WHERE workflow = x.id LIMIT 1 OFFSET $2)
    AND NOT EXISTS (SELECT 1 FROM ffd.story WHERE workflow = x.id LIMIT 1 OFFSET $2)
    AND (SELECT length(row) FROM ffd.specs WHERE digest = x.spec) + (SELECT sum(size) FROM (
        SELECT length(events) AS size FROM ffd.story WHERE workflow = x.id LIMIT $2) e) <= 262144"""
# Selects those of the workflows $1 that still have the end times $2, and so have not been retried.
UNCHANGED = """SELECT id FROM unnest($1::bigint[], $2::bigint[]) WITH ORDINALITY AS asked(id, ended_at_ms, place)
    JOIN ffd.workflows USING (id, ended_at_ms) WHERE NOT live ORDER BY place"""
UNLIST = """WITH gone AS (DELETE FROM ffd.workflows WHERE id = ANY($1::bigint[]) RETURNING id, spec)
    INSERT INTO ffd.leaving SELECT id, spec FROM gone ON CONFLICT DO NOTHING"""
NEXT_LEAVING = "SELECT workflow, spec FROM ffd.leaving ORDER BY workflow LIMIT $1"
# Each statement deletes at most $2 rows of the workflows $1. A ctid is unique only within a partition.
REMOVE_ROWS = (
    *(
        f"""DELETE FROM ffd.{table} WHERE ctid = ANY(ARRAY(
            SELECT ctid FROM ffd.{table} WHERE workflow = ANY($1::bigint[]) LIMIT $2))"""
        for table in ("items", "tasks", "workflow_keys")
    ),
    """DELETE FROM ffd.story WHERE workflow = ANY($1::bigint[]) AND (number, idx) IN (
        SELECT number, idx FROM ffd.story WHERE workflow = ANY($1::bigint[]) LIMIT $2)""",
)
FINISH_DELETION = "DELETE FROM ffd.leaving WHERE workflow = ANY($1::bigint[])"
# OFFSET keeps the planner from hashing the specs of all workflows.
SPEC_IS_USED = """EXISTS(SELECT FROM ffd.workflows WHERE spec = asked OFFSET 0)
    OR asked IN (SELECT spec FROM ffd.leaving)"""
UNUSED_SPECS = f"SELECT asked FROM unnest($1::text[]) AS asked WHERE NOT ({SPEC_IS_USED})"
REMOVE_SPEC = (
    "DELETE FROM ffd.specs WHERE digest = ANY($1::text[])",
    "DELETE FROM ffd.story WHERE spec = ANY($1::text[]) AND spec <> ''",
)
# The floor is the oldest commit that has a workflow event. Commits before the floor can be deleted. So can single-event
# entries with prefix $3, if a later entry with prefix $4 supersedes them and is also before the floor.
FLOOR = """SELECT coalesce((SELECT number FROM ffd.story WHERE workflow > 0 ORDER BY number, idx LIMIT 1),
    (SELECT max(number) FROM ffd.commits), 0)"""
TRIM_EVENT_LOG = """DELETE FROM ffd.story WHERE workflow = 0 AND (number, idx) IN (SELECT number, idx FROM ffd.story
    WHERE workflow = 0 AND number < $1 AND count = 1 AND substring(events FROM 1 FOR length($3::bytea)) = $3
    AND (number, idx) < (SELECT number, idx FROM ffd.story
        WHERE workflow = 0 AND number < $1 AND count = 1 AND substring(events FROM 1 FOR length($4::bytea)) = $4
        ORDER BY number DESC, idx DESC LIMIT 1) LIMIT $2)"""
TRIM_COMMITS = """DELETE FROM ffd.commits WHERE number < $1
    AND number < (SELECT min(number) FROM ffd.commits) + $2"""

# ---------------------------------------------------------------------------------------------------------- partitions

WEEKS = """SELECT substring(relname FROM '_w([0-9]+)$')::integer AS week FROM pg_inherits
    JOIN pg_class ON pg_class.oid = inhrelid
    WHERE inhparent = $1::text::regclass AND relname ~ '_w[0-9]+$' ORDER BY week"""
# Unlike CREATE TABLE ... PARTITION OF, attaching a partition does not block readers or writers.
ADD_WEEK = """CREATE TABLE ffd.{table}_w{week}(LIKE ffd.{table});
    ALTER TABLE ffd.{table} ATTACH PARTITION ffd.{table}_w{week} FOR VALUES IN ({week})"""
# Checks whether the week has events of any workflow that is not marked for deletion.
WEEK_IS_NEEDED = """SELECT EXISTS(SELECT FROM ffd.story e WHERE week = $1 AND workflow > 0
    AND NOT EXISTS (SELECT FROM ffd.leaving l WHERE l.workflow = e.workflow))"""
# Like FLOOR, but ignores the workflows that are marked for deletion.
FLOOR_WITHOUT_LEAVING = """SELECT coalesce((SELECT number FROM ffd.story e WHERE workflow > 0
    AND NOT EXISTS (SELECT FROM ffd.leaving l WHERE l.workflow = e.workflow) ORDER BY number, idx LIMIT 1),
    (SELECT max(number) FROM ffd.commits), 0)"""
KEEP = f"UPDATE ffd.story SET week = {KEPT_WEEK} WHERE week = $1 AND workflow = 0"
LAST_OF_WEEK = "SELECT coalesce(max(number), 0) FROM ffd.commits WHERE week = $1"
DROP_WEEK = "DROP TABLE ffd.{table}_w{week}"
