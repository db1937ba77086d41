"""The store in a Postgres database, for daemons on several machines: each may lead, and any other takes over.

A commit is one statement, hence one transaction that the server finishes alone: a daemon that dies or freezes in it
holds nothing up. It locks the fence and checks the epoch there. When the connection breaks meanwhile, the same commit
is asked for again, and its number tells whether it was made. The lease is renewed over a connection of its own, and
reads have theirs. No advisory locks, no notifications.

Each daemon keeps the highest commit it has seen (`seen`), also while it stands by: so a database that comes back
without its last commits, as from a replica that was behind, is noticed.

Errors are those of `ports.Store`. Never here: SQL (postgres_schema), connections (postgres_link), rules (story, lease).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterable, Sequence
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from typing import Any, Self, TypeVar

import msgspec
from msgspec.structs import astuple

try:
    import asyncpg
except ImportError as error:
    raise ImportError("asyncpg is missing: pip install 'flowforge-daemon[postgres]'") from error

from typing import TYPE_CHECKING

from ffd.core.model import REMOVED, Listing, Rows
from ffd.core.storage_format import FORMAT
from ffd.errors import Fenced, PluginError, Unavailable, WrongSettings
from ffd.plugins.ports import Batch, Finding, Head, Lease, LeaseInfo, ListQuery, Loaded, Page, StoryEntry, Verdict
from ffd.plugins.store import event_log
from ffd.plugins.store.event_log import Audit, Commit, Entry
from ffd.plugins.store.lease import Candidate, Claim, LeaseRow
from ffd.plugins.store.listings import listing_sql, workflow_rows
from ffd.plugins.store.postgres import copy, retention, schema
from ffd.plugins.store.postgres.connections import Connection, Link, Links, Server
from ffd.plugins.store.postgres.doctor import check_database
from ffd.plugins.store.postgres.errors import replica
from ffd.plugins.store.postgres.high_water import HighWaterTracker
from ffd.plugins.store.postgres.settings import PostgresSettings
from ffd.plugins.store.statedir import HighWater

T = TypeVar("T")

READERS_COUNT = 4  # connections for reading
WRITE_S = 30.0  # a commit, or a slice of a removal, that takes longer is given up and looked up
READ_S = 15.0  # who reads through a leader that is cut off is to look for the next one soon
LOAD_S = 600.0  # all that is live, and checks
COPY_S = 7 * 86_400.0
RENEWAL_PART, RENEWAL_S = 0.3, 0.5  # how long a renewal may take: a part of the lease, but not less than this
LOOP_EVENTS_COUNT = 2_000  # of a commit; more are encoded in a thread
AUDIT_PAGE_COUNT = 500  # commits that verify reads at once
TRIES_COUNT = 3  # of one commit, before its caller hears that the database is away


# What making the tables raises when somebody else makes them.
MADE_MEANWHILE = (
    asyncpg.DuplicateObjectError, asyncpg.DuplicateSchemaError, asyncpg.DuplicateTableError,
    asyncpg.UniqueViolationError,
)  # fmt: skip


class NoLock:
    """No lock dies with a process on another machine: time alone decides."""

    def acquire(self) -> bool:
        return False

    def release(self) -> None:
        pass


class Last(msgspec.Struct, frozen=True):
    """The last commit, and the partition it is in."""

    week: int
    commit: Commit


class PostgresStore:
    """`ports.Store` in the database that `settings` name. `state_dir` has the high-water mark. `accept_loss`: lead, or
    stand by, although commits are lost."""

    is_shared = True

    def __init__(self, settings: PostgresSettings, state_dir: Path | str, *, accept_loss: bool = False) -> None:
        self._server = server = Server(settings)
        self._writer, self._leaser, self._readers = Link(server), Link(server), Links(server, READERS_COUNT)
        self._mark = HighWater(Path(state_dir).absolute() / "high-water-postgres")
        self._seen = HighWaterTracker(self._mark)
        self._accept_loss = accept_loss
        self._candidate = Candidate(NoLock())
        self._format = 0  # of the database, as far as we know
        self._weeks: set[int] = set()  # that have their partitions
        self._last: Last | None = None  # as we know it; whoever commits after another leader looks again
        self._writing: set[asyncio.Task[Any]] = set()
        self._is_open = False

    @staticmethod
    async def checks(settings: PostgresSettings) -> list[Finding]:
        return await check_database(settings)

    async def __aenter__(self) -> Self:
        if not self._is_open:
            try:
                async with self._leaser.use(WRITE_S) as db:
                    await self._server.look(db)
                await self._create()
            except BaseException:
                await self._hang_up()
                raise
            self._is_open = True
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Finish what was asked and hang up. The lease stays: release it before."""
        if not self._is_open:
            return
        self._is_open = False
        if self._writing:
            await asyncio.wait(self._writing)
        self._seen.close()
        await self._hang_up()

    async def _hang_up(self) -> None:
        await self._writer.close()
        await self._leaser.close()
        await self._readers.close()

    async def _create(self) -> None:
        """Make the tables where there are none; refuse those of a newer ffd."""
        async with self._writer.use(WRITE_S) as db:
            if not await db.fetchval(schema.ARE_THERE):
                # Another daemon may do the same now: one of both fails, whole.
                with contextlib.suppress(*MADE_MEANWHILE):
                    async with db.transaction():
                        await db.execute(schema.TABLES)
                        await db.execute(schema.PUT_FORMAT, FORMAT)
            self._format = await db.fetchval(schema.FORMAT)
        if self._format > FORMAT:
            raise event_log.newer_format(self._server.name, self._format)

    def _check_open(self) -> None:
        if not self._is_open:
            raise Unavailable("the store is closed")

    async def _finished(self, job: Coroutine[Any, Any, T]) -> T:
        """The job goes on when its caller is cancelled."""
        if not self._is_open:
            job.close()
            raise Unavailable("the store is closed")
        task = asyncio.create_task(job)
        self._writing.add(task)
        task.add_done_callback(self._done)
        return await asyncio.shield(task)

    def _done(self, task: asyncio.Task[Any]) -> None:
        """Whoever asked may be gone: then nobody else looks at its error."""
        self._writing.discard(task)
        if not task.cancelled():
            task.exception()

    # -------------------------------------------------------------------------------------------------------- the lease

    async def hold(self, owner: str, address: str, ttl_ms: int, now_ms: int, epoch: int = 0) -> Lease | LeaseInfo:
        return await self._finished(self._hold(Claim(owner, address, ttl_ms, now_ms, epoch)))

    async def _hold(self, claim: Claim) -> Lease | LeaseInfo:
        """Fenced when the database has lost commits of ours meanwhile: a replica took over that lacks them. Who
        begins to stand by looks for a loss as `load` does."""
        async with self._leaser.use(_renewal_s(claim.ttl_ms)) as db:
            if claim.epoch:
                made = self._seen.number
                found = await db.fetchval(schema.RENEW, claim.epoch, claim.owner, claim.address)
                if found is not None and found < made:
                    raise Fenced(
                        f"{self._server.name} ends at commit {found}, but commit {made} was made",
                        hint="load the state again",
                    )
                if found is not None:
                    return claim.lease(claim.epoch)
            row = _lease_row(await db.fetchrow(schema.LEASE))
            if self._candidate.judge(row, claim) is None:
                if not self._seen.number:  # it stands by from now on: better refused today than when it is needed
                    await self._settle_loss(db)
                if row.commit_number > self._seen.number:  # a standby notes how far the leader is
                    self._seen.see(head_of(await last_commit(db)))
                return row.info()
        async with self._leaser.transaction(WRITE_S) as db:
            await db.execute(schema.FENCE)  # behind the commit under way, which proves life
            row = _lease_row(await db.fetchrow(f"{schema.LEASE} FOR UPDATE"))
            mine = self._candidate.judge(row, claim)
            if mine is None:
                return row.info()
            await db.execute(schema.PUT_LEASE, mine.epoch, mine.owner, mine.address, mine.renewals)
            await db.execute(schema.PUT_FENCE, mine.epoch)
        self._candidate.won(mine)
        return claim.lease(mine.epoch)

    async def release(self, lease: Lease) -> None:
        await self._finished(self._release(lease))

    async def _release(self, lease: Lease) -> None:
        async with self._leaser.use(_renewal_s(lease.ttl_ms)) as db:
            if await db.execute(schema.RELEASE, lease.epoch, lease.owner) != "UPDATE 0":
                self._candidate.resigned()

    # ------------------------------------------------------------------------------------------------------- the commit

    async def commit(self, batch: Batch) -> Head:
        return await self._finished(self._commit(batch))

    async def _commit(self, batch: Batch) -> Head:
        if len(batch.events) > LOOP_EVENTS_COUNT:
            entries = await asyncio.to_thread(event_log.entries_of, batch)
        else:
            entries = event_log.entries_of(batch)
        tries = 0
        while True:
            tries += 1
            try:
                return await self._try(batch, entries)
            except Unavailable:
                self._last = None  # the next try finds out what became of this one
                if tries == TRIES_COUNT:
                    raise

    async def _try(self, batch: Batch, entries: list[Entry]) -> Head:
        async with self._writer.use(WRITE_S) as db:
            last = self._last
            is_sure = last is not None and last.commit.number + 1 == batch.number and not event_log.reopened(batch)
            if is_sure and await self._write(db, batch, entries, last):
                assert self._last is not None
                return self._last.commit.head
            self._last = None
        async with self._writer.transaction(WRITE_S) as db:
            epoch = await db.fetchval(schema.FENCE)
            if not 0 < batch.epoch == epoch:
                raise event_log.fenced(batch.epoch, epoch)
            known = {row[0] for row in await db.fetch(schema.EXISTING, event_log.reopened(batch))}
            for workflow in event_log.reopened(batch):
                if workflow not in known:
                    raise event_log.vanished(workflow)
            last = await last_commit(db)
            if last is not None and event_log.is_same(last.commit, batch, entries):
                self._last = last
                return last.commit.head
            event_log.follow(last.commit if last else None, batch)
            if not await self._write(db, batch, entries, last):
                raise Unavailable(f"{self._server.name} did not take commit {batch.number}")
        assert self._last is not None
        return self._last.commit.head

    async def _write(self, db: Connection, batch: Batch, entries: list[Entry], last: Last | None) -> bool:
        """Make the commit, if the epoch is right and `last` is the last one."""
        before = last or Last(0, Commit(0, 0, 0, 0, b"", event_log.GENESIS.digest))
        commit = event_log.commit_of(batch, entries, before.commit.digest)
        week = max(before.week, batch.at_ms // schema.WEEK_MS)
        await self._open_week(db, week)
        parts = {name: columns for name, columns in _columns(batch, entries, self._format).items() if columns}
        sql = schema.commit_sql(last is None, tuple(parts))
        arrays = [column for columns in parts.values() for column in columns]
        try:
            done = await db.execute(
                sql,
                commit.epoch,
                commit.number,
                week,
                commit.at_ms,
                commit.entries,
                commit.payload,
                commit.digest,
                before.week,
                before.commit.digest,
                *arrays,
            )
        except asyncpg.UniqueViolationError:
            return False  # an earlier try of it was still under way
        if done != "INSERT 0 1":
            return False
        self._last, self._format = Last(week, commit), max(self._format, batch.format)
        self._seen.see(commit.head)
        return True

    async def _open_week(self, db: Connection, week: int) -> None:
        """Each week has partitions of its own, made by its first commit."""
        if week in self._weeks:
            return
        async with db.transaction():
            await db.execute(schema.FENCE)
            for table in schema.HISTORY:
                if week not in await weeks_of(db, table):
                    await db.execute(schema.ADD_WEEK.format(table=table, week=week))
        self._weeks.add(week)

    async def sweep(self, now_ms: int, success_ms: int, failure_ms: int, limit: int) -> list[int]:
        policy = retention.Policy(now_ms, success_ms, failure_ms, max(0, limit))
        return await self._finished(self._sweep(policy))

    async def _sweep(self, policy: retention.Policy) -> list[int]:
        """In slices, each a transaction of its own, so that commits get their turn in between."""
        async with self._readers.one() as link:
            async with link.transaction(WRITE_S) as db:
                workflows = await retention.unlist(db, policy)
            async with link.use(WRITE_S) as db:
                await retention.drop_weeks(db)
            for remove in (retention.remove_slice, retention.trim_slice):
                more = True
                while more:
                    async with link.transaction(WRITE_S) as db:
                        more = await remove(db)
        return workflows

    # ---------------------------------------------------------------------------------------------------------- reading

    async def _read(self, sql: str, *parameters: Any) -> list[Any]:
        self._check_open()
        async with self._readers.one() as link, link.use(READ_S) as db:
            return list(await db.fetch(sql, *parameters))

    async def load(self, lease: Lease | None) -> Loaded:
        """WrongSettings(lost_commits) when the database falls short of what this daemon has seen. A loss is accepted
        once."""
        self._check_open()
        async with self._readers.one() as link, link.transaction(LOAD_S, reads=True) as db:
            if lease is not None:
                epoch = await db.fetchval(schema.EPOCH)
                if epoch != lease.epoch:
                    raise event_log.fenced(lease.epoch, epoch)
                await self._settle_loss(db)
                self._mark.refuse_switch(head_of(await last_commit(db)))
            rows = Rows(
                workflows=_mapping(await db.fetch(schema.LIVE_WORKFLOWS)),
                tasks={(workflow, task): row for workflow, task, row in await db.fetch(schema.LIVE_TASKS)},
                items={(workflow, task, item): row for workflow, task, item, row in await db.fetch(schema.LIVE_ITEMS)},
                specs=_mapping(await db.fetch(schema.LIVE_SPECS)),
                meta=_mapping(await db.fetch(schema.META)),
            )
            return Loaded(head_of(await last_commit(db)), rows)

    async def _settle_loss(self, db: Connection) -> None:
        if self._accept_loss:
            self._seen.reset(head_of(await last_commit(db)))
            self._accept_loss = False
        elif loss := await lost_commits(db, self._seen, self._server.name):
            if await db.fetchval(schema.IS_REPLICA):
                raise replica(self._server.name)  # it may only be behind
            raise WrongSettings(
                loss,
                code="lost_commits",
                hint="bring the server back that has them, or continue without them: --accept-loss",
            )

    async def head(self) -> Head:
        """Behind the commits under way, so it also tells what became of one whose caller was cancelled."""
        return await self._finished(self._head())

    async def _head(self) -> Head:
        async with self._writer.use(WRITE_S) as db:
            return head_of(await last_commit(db))

    async def read_workflow(self, workflow: int) -> Rows:
        return await asyncio.to_thread(workflow_rows, workflow, await self._read(schema.WORKFLOW, workflow))

    async def read_heads(self, workflows: Sequence[int]) -> dict[int, bytes]:
        return _mapping(await self._read(schema.HEADS, list(workflows)))

    async def list_workflows(self, query: ListQuery) -> list[Listing]:
        sql, parameters = listing_sql(schema.LISTING, query)
        for number in range(1, len(parameters) + 1):
            sql = sql.replace("?", f"${number}", 1)
        return [Listing(*row) for row in await self._read(sql, *parameters)]

    async def read_story(self, after: tuple[int, int], workflow: int = 0, limit: int = 1000) -> list[StoryEntry]:
        limit = max(0, limit)
        parameters = (*after, limit + 1)  # the first one may be cut away wholly
        if workflow:
            rows = await self._read(schema.WORKFLOW_STORY, *parameters, workflow)
        else:
            rows = await self._read(schema.STORY, *parameters)
        try:  # in a thread: an entry may hold thousands of events, or a document of megabytes
            return (await asyncio.to_thread(_decoded, rows, after))[:limit]
        except msgspec.DecodeError as error:
            raise PluginError(
                f"{self._server.name} is damaged: {error}", code="damaged", hint="see `ffd fsck`"
            ) from error

    async def pages(self) -> AsyncGenerator[Page]:
        self._check_open()
        async with self._readers.one() as link, link.transaction(COPY_S, reads=True) as db:
            async for page in copy.pages(db):
                yield page

    async def has(self, head: Head) -> bool:
        return [(head.digest,)] == [tuple(row) for row in await self._read(schema.COMMIT_DIGEST, head.number)]

    async def fill(self, pages: AsyncIterator[Page], lease: Lease, epoch: int) -> None:
        self._check_open()
        async with self._writer.transaction(COPY_S) as db:
            current = await db.fetchval(schema.FENCE)
            if current != lease.epoch:
                raise event_log.fenced(lease.epoch, current)
            await copy.fill(db, pages, epoch)
            head = head_of(await last_commit(db))
        self._last = None
        self._weeks.clear()
        self._seen.reset(head)

    async def verify(self) -> Verdict:
        """Reads one snapshot, page by page."""
        self._check_open()
        specs: dict[str, bytes] = {}  # of the page
        audit = Audit(specs.get)
        async with self._readers.one() as link, link.transaction(LOAD_S, reads=True) as db:
            first = await db.fetchval(schema.FIRST_COMMIT)
            for entry in await _entries(db, 0, first - 1, specs):
                audit.early(entry)
            while page := [Commit(*row) for row in await db.fetch(schema.COMMITS, first, AUDIT_PAGE_COUNT)]:
                entries = await _entries(db, first, page[-1].number, specs)
                await asyncio.to_thread(_audit, audit, page, entries)
                first = page[-1].number + 1
            for entry in await _entries(db, first, schema.LAST_NUMBER, specs):
                audit.stray(entry)
            try:
                loss = await lost_commits(db, self._seen, self._server.name)
            except PluginError as error:  # of the mark
                loss = error.message
            if loss:
                audit.fault(loss)
        return audit.verdict()


def _columns(batch: Batch, entries: list[Entry], known_format: int) -> dict[str, list[Any]]:
    """What a batch writes, part by part (postgres_schema), column by column."""
    rows, specs = batch.rows, event_log.accepted_specs(batch)
    listings = {listing.workflow: listing for listing in batch.listings}
    return {
        "specs": _turned(rows.specs.items()),
        "workflows": _turned((*astuple(listings[key]), specs.get(key, ""), row) for key, row in rows.workflows.items()),
        "tasks": _turned((*key, row) for key, row in rows.tasks.items()),
        "items": _turned((*key, row) for key, row in rows.items.items()),
        "meta": _turned(one for one in rows.meta.items() if one[1] != REMOVED),
        "removed": _turned((name,) for name, row in rows.meta.items() if row == REMOVED),
        "story": _turned((one.index, one.workflow, one.count, one.spec, one.digest, one.events) for one in entries),
        "format": [[batch.format]] if batch.format > known_format else [],
    }


def _renewal_s(ttl_ms: int) -> float:
    return max(RENEWAL_S, ttl_ms / 1000 * RENEWAL_PART)


def _mapping(rows: list[Any]) -> dict[Any, bytes]:
    """Of rows with a key and a value."""
    return dict(map(tuple, rows))


def _turned(rows: Iterable[tuple[Any, ...]]) -> list[Any]:
    return list(zip(*rows, strict=True))


def _lease_row(row: Any) -> LeaseRow:
    epoch, owner, address, renewals, held, commit_number = row
    return LeaseRow(epoch, owner, address, renewals, held, False, commit_number)


def _decoded(rows: list[Any], after: tuple[int, int]) -> list[StoryEntry]:
    found = (event_log.story_entry(Entry(*row), spec_row, after) for *row, spec_row in rows)
    return [entry for entry in found if entry is not None]


async def weeks_of(db: Connection, table: str) -> list[int]:
    """The weeks for which a table of the history has partitions."""
    return [week for (week,) in await db.fetch(schema.WEEKS, f"ffd.{table}")]


async def last_commit(db: Connection) -> Last | None:
    row = await db.fetchrow(schema.LAST_COMMIT)
    return Last(row[0], Commit(*row[1:])) if row else None


def head_of(last: Last | None) -> Head:
    return last.commit.head if last else event_log.GENESIS


async def lost_commits(db: Connection, seen: HighWaterTracker, name: str) -> str:
    """How the database falls short of what was seen, in words; "" when it does not."""
    known, head = seen.highest(), head_of(await last_commit(db))
    if known is None:
        return ""
    if head.number < known.number:
        return f"{name} ends at commit {head.number}, but commit {known.number} was made: commits are lost"
    digest = await db.fetchval(schema.COMMIT_DIGEST, known.number)
    if digest is not None and digest != known.digest:
        return f"commit {known.number} in {name} is not the one that was made: it comes from another history"
    return ""


async def _entries(db: Connection, first: int, last: int, specs: dict[str, bytes]) -> list[Entry]:
    """Story entries of these commits; `specs` becomes the documents that they add."""
    entries = [Entry(*row) for row in await db.fetch(schema.ENTRIES, first, last)]
    specs.clear()
    specs.update(_mapping(await db.fetch(schema.SPEC_ROWS, list({entry.spec for entry in entries if entry.spec}))))
    return entries


def _audit(audit: Audit, page: list[Commit], entries: list[Entry]) -> None:
    by_number = {number: list(group) for number, group in groupby(entries, attrgetter("number"))}
    for commit in page:
        audit.commit(commit, by_number.get(commit.number, ()))


if TYPE_CHECKING:  # mypy checks the plugin against each of these interfaces
    from ffd.plugins import ports

    _copied_store: type[ports.CopiedStore] = PostgresStore
    _declares_sharing: type[ports.DeclaresSharing] = PostgresStore
    _supports_checks: type[ports.SupportsChecks] = PostgresStore
