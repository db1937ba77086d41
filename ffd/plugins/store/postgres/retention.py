"""Removal of ended workflows from the Postgres database, in slices, so that commits get their turn in between.

As in SQLite (`sqlite_retention`): a workflow leaves the list at once (`unlist`), and the table `leaving` remembers that
its other rows must follow. A week in which nothing but such workflows has history is dropped as a whole, with what they
left there (`drop_weeks`); the rest goes row by row (`remove_slice`, `trim_slice`). Each function is one transaction, or
makes its own, and locks the fence first: so none runs beside a commit that reopens a workflow.
"""

from __future__ import annotations

import asyncpg
import msgspec

from ffd.plugins.store import event_log
from ffd.plugins.store.postgres import schema
from ffd.plugins.store.postgres.connections import Connection

SLICE_ROW_COUNT = 5_000  # rows removed in one transaction: some ten milliseconds
LOCK = "SET LOCAL lock_timeout = '500ms'"  # who reads history keeps its partitions; others wait behind us so long


class Policy(msgspec.Struct, frozen=True):
    """What `Store.sweep` was asked. 0 = keep for ever."""

    now_ms: int
    success_ms: int
    failure_ms: int
    limit: int


async def unlist(db: Connection, policy: Policy) -> list[int]:
    """Take the workflows that are due off the list, longest due first, at most `policy.limit`."""
    await db.execute(schema.FENCE)
    due = list(await db.fetch(schema.DUE_BY_ITSELF, policy.now_ms, policy.limit))
    keeps = (("succeeded", policy.success_ms), ("failed", policy.failure_ms), ("cancelled", policy.failure_ms))
    for state, keep_ms in keeps:
        if keep_ms > 0:
            due += await db.fetch(schema.DUE_BY_POLICY, keep_ms, state, policy.now_ms, policy.limit)
    workflows = [workflow for _, workflow in sorted(map(tuple, due))[: policy.limit]]
    if workflows:
        await db.execute(schema.UNLIST, workflows)
    return workflows


async def remove_slice(db: Connection) -> bool:
    """Remove some rows of workflows that are leaving; False when none was left."""
    await db.execute(schema.FENCE)
    budget = SLICE_ROW_COUNT
    while budget > 0:
        leaving = await db.fetchrow(schema.NEXT_LEAVING)
        if leaving is None:
            return budget < SLICE_ROW_COUNT
        workflow, spec = leaving
        for statement in schema.REMOVE_ROWS:
            budget -= _count(await db.execute(statement, workflow, max(0, budget)))
        if budget > 0:  # so none of its rows is left
            await db.execute(schema.GONE, workflow)
            if not await db.fetchval(schema.SPEC_IS_USED, spec):
                for statement in schema.REMOVE_SPEC:
                    await db.execute(statement, spec)
            budget -= 1
    return True


async def trim_slice(db: Connection) -> bool:
    """Remove some of what no workflow's story needs any more; False when nothing was left. The last commit stays."""
    await db.execute(schema.FENCE)
    floor = await db.fetchval(schema.FLOOR)
    removed = 0
    for kind, by in event_log.OUTDATED:
        removed += _count(await db.execute(schema.TRIM_STORY, floor, SLICE_ROW_COUNT, kind, by))
    return removed + _count(await db.execute(schema.TRIM_COMMITS, floor, SLICE_ROW_COUNT)) > 0


async def drop_weeks(db: Connection) -> None:
    """Drop the partitions of weeks that no workflow needs any more. The last week stays: it has the last commit."""
    try:
        for week in [week for (week,) in await db.fetch(schema.WEEKS, "ffd.story")][:-1]:
            if not await db.fetchval(schema.WEEK_IS_NEEDED, week):
                await _drop(db, "story", week)
        floor = await db.fetchval(schema.FLOOR_WITHOUT_LEAVING)
        for week in [week for (week,) in await db.fetch(schema.WEEKS, "ffd.commits")][:-1]:
            if await db.fetchval(schema.LAST_OF_WEEK, week) < floor:
                await _drop(db, "commits", week)
    except asyncpg.LockNotAvailableError:
        pass  # somebody reads there: row by row this time, and the next sweep drops what is empty


async def _drop(db: Connection, table: str, week: int) -> None:
    async with db.transaction():
        await db.execute(schema.FENCE)
        await db.execute(LOCK)
        if table == "story":
            await db.execute(schema.KEEP, week)
        await db.execute(schema.DROP_WEEK.format(table=table, week=week))


def _count(done: str) -> int:
    """Of the rows that a statement changed: "DELETE 7"."""
    return int(done.rpartition(" ")[2])
