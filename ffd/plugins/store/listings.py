"""Helpers that the SQL stores share for listing workflows and reading a workflow's rows."""

from collections.abc import Awaitable, Callable, Iterable
from itertools import chain
from typing import Any

import msgspec

from ffd.core.model import Listing, Rows
from ffd.plugins.ports import EncodedEntry, ListQuery, SmallWorkflows
from ffd.plugins.store.history.name_indexes import equalities


class SweepPolicy(msgspec.Struct, frozen=True):
    """The retention policy for finished workflows, as passed to `Store.sweep`. A period of 0 keeps them forever."""

    now_ms: int
    success_ms: int
    failure_ms: int
    limit: int


def listing_sql(listing: str, query: ListQuery) -> tuple[str, list[Any]]:
    """Build the SQL and parameters that list the workflows matching `query`, newest first. Placeholders are `?`.

    `listing` is the base SELECT statement. The query can allow several workflow states and several project conditions.
    Each pair of the two gets its own subquery, which can scan an index in order and stop at the limit. The outer query
    merges the results and keeps the newest.
    """
    filters: dict[str, list[Any]] = {}
    if query.contains:
        filters["lower(name || '.' || number) LIKE ? ESCAPE '!'"] = [_like_pattern(query.contains)]
    subqueries, parameters = [], []
    limit = max(0, query.limit)
    for state in dict.fromkeys(query.states) or ("",):
        for project, descendants in _scopes(query.project):
            values = {"project": project, "name": query.name, "number": query.number, "by": query.by, "state": state}
            equal, order = equalities(values)
            conditions = {sql: [value] for sql, value in equal.items()} | descendants | filters
            if query.before:
                conditions[f"{order} < ?"] = [query.before]
            where = f"WHERE {' AND '.join(conditions)}" if conditions else ""
            subqueries.append(f"SELECT * FROM ({listing} {where} ORDER BY {order} DESC LIMIT ?) AS walk")
            parameters += [*chain.from_iterable(conditions.values()), limit]
    return f"{' UNION ALL '.join(subqueries)} ORDER BY 1 DESC LIMIT ?", [*parameters, limit]


def _like_pattern(part: str) -> str:
    """Build the pattern that finds `part` anywhere in lower-case text. `!` escapes the wildcards."""
    escaped = part.lower().replace("!", "!!").replace("%", "!%").replace("_", "!_")
    return f"%{escaped}%"


def _scopes(project: str) -> list[tuple[str, dict[str, list[Any]]]]:
    """Return the ways to match a project filter. Each is an exact project, or else a condition and its parameters.

    As in `is_within`, "research" selects one project, and "research/" also selects its descendants.
    """
    if not project.endswith("/"):
        return [(project, {})]
    root = project[:-1]
    descendants = {"project >= ? AND project < ?": [project, f"{root}0"]}  # "0" follows "/" in ASCII.
    return [(root, {}), ("", descendants)] if root else [("", descendants)]


def workflow_rows(workflow: int, rows: list[Any]) -> Rows:
    """Sort the query results for one workflow into a `Rows` object.

    Each result is a (kind, name, item, row) tuple. `kind` is the type of record: workflow, spec, task or item. `name`
    is a task name or spec digest, `item` is an item index, and `row` is the encoded record.
    """
    grouped = Rows()
    for kind, name, item, row in rows:
        if kind == "workflow":
            grouped.workflows[workflow] = row
        elif kind == "spec":
            grouped.specs[name] = row
        elif kind == "task":
            grouped.tasks[workflow, name] = row
        else:
            grouped.items[workflow, name, item] = row
    return grouped


async def read_in_bulk(read: Callable[[str], Awaitable[list[Any]]], small: str, prefix: str = "") -> SmallWorkflows:
    """Implement `ports.SupportsBulkReads` with two queries, which `read` runs with the parameters of `small`.

    `small` selects the `id`, `spec` and `row` of the small workflows. `prefix` is the schema of the tables.
    """
    rows_sql = f"""WITH w AS MATERIALIZED ({small})
        SELECT id, 'workflow', spec, 0, row FROM w
        UNION ALL SELECT 0, 'spec', digest, 0, row FROM {prefix}specs WHERE digest IN (SELECT spec FROM w)
        UNION ALL SELECT w.id, 'task', t.task, 0, t.row FROM w CROSS JOIN {prefix}tasks t WHERE t.workflow = w.id
        UNION ALL SELECT w.id, 'item', i.task, i.item, i.row
            FROM w CROSS JOIN {prefix}items i WHERE i.workflow = w.id"""
    entries_sql = f"""SELECT workflow, number, idx, at_ms, count, events FROM {prefix}story
        WHERE workflow IN (SELECT id FROM ({small}) w)"""
    grouped: dict[int, list[Any]] = {}
    for workflow, *row in sorted(map(tuple, await read(rows_sql))):
        grouped.setdefault(workflow, []).append(row)
    specs = {row[1]: row for row in grouped.pop(0, ())}
    entries: dict[int, list[EncodedEntry]] = {}
    for entry in sorted(map(tuple, await read(entries_sql))):
        entries.setdefault(entry[0], []).append(entry[1:])
    found = {}
    for workflow, rows in grouped.items():
        spec = specs.get(rows[-1][1])  # the workflow's own row sorts last
        if spec is not None and workflow in entries:
            found[workflow] = workflow_rows(workflow, [*rows, spec]), entries[workflow]
    return found


def by_expiry(listings: Iterable[Listing], now_ms: int, success_ms: int, failure_ms: int) -> list[Listing]:
    """Return those of the workflows that have expired, earliest expiry first. The arguments are those of `sweep`."""
    expired = {}
    for listing in listings:
        keep_ms = listing.keep_ms or (success_ms if listing.state == "succeeded" else failure_ms)
        if not listing.live and keep_ms > 0 and listing.ended_at_ms + keep_ms <= now_ms:
            expired[listing.ended_at_ms + keep_ms, listing.workflow] = listing
    return [expired[key] for key in sorted(expired)]
