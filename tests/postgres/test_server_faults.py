"""The Postgres store on servers that fail over, stall, replicate, and are administered by someone else."""

import asyncio
import logging
import os
import select
import shutil
import socket
import subprocess
from asyncio import run
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit

import asyncpg
import msgspec
import pytest
from support.postgres.wire_proxy import Action, Message, WireProxy

from ffd.errors import FfdError, PluginError, Refusal, Unavailable, WrongSettings
from ffd.plugins.ports import Batch, Lease, LeaseInfo, ListQuery
from ffd.plugins.store.postgres import connections, errors, schema, tables
from ffd.plugins.store.postgres import store as postgres
from ffd.plugins.store.postgres.settings import PostgresSettings
from ffd.plugins.store.postgres.store import PostgresStore
from ffd.testing.conformance.store_setup import (
    AT_MS,
    TTL_MS,
    accepted,
    added,
    all_entries,
    batch,
    commit,
    ended,
    inventory,
    lead,
    raises,
)
from ffd.testing.postgres import FAST, PostgresServer, new_database, server

pytestmark = pytest.mark.postgres
NAME = "server_faults"
SESSIONS = "FROM pg_stat_activity WHERE application_name = 'ffd' AND datname = current_database()"
HANG_UP = f"SELECT pg_terminate_backend(pid) {SESSIONS}"


def opened(dsn: str, directory: Path) -> PostgresStore:
    return PostgresStore(PostgresSettings(dsn=dsn), directory)


@asynccontextmanager
async def admin(dsn: str) -> AsyncIterator[asyncpg.Connection]:
    db = await asyncpg.connect(dsn)
    try:
        yield db
    finally:
        await db.close()


async def until(db: asyncpg.Connection, condition: str) -> None:
    async with asyncio.timeout(30):
        while not await db.fetchval(f"SELECT {condition} FROM pg_sleep(0.02)"):
            pass


async def until_closed(db: asyncpg.Connection, *links: connections.ManagedConnection) -> None:
    """Wait until the driver has seen the end of each connection. A terminated session closes its socket last of all."""
    async with asyncio.timeout(30):
        while any(link._db and not link._db.is_closed() for link in links):
            await db.execute("SELECT pg_sleep(0.02)")


async def renew(store: PostgresStore, lease: Lease) -> Lease | LeaseInfo:
    return await store.hold(lease.owner, "", lease.ttl_ms, 0, lease.epoch)


async def doctor(dsn: str) -> dict[str, str]:
    return {finding.check: finding.verdict for finding in await PostgresStore.checks(PostgresSettings(dsn=dsn))}


def in_week(week: int, lease: Lease, number: int) -> Batch:
    return msgspec.structs.replace(
        batch(lease.epoch, number, inventory(f"n{number}")), at_ms=AT_MS + week * schema.WEEK_MS
    )


@pytest.fixture(scope="module")
def primary() -> Iterator[PostgresServer]:
    """Provide a server whose settings the tests may change."""
    private = PostgresServer(*FAST, "wal_level=logical")
    try:
        private.start()
        yield private
    finally:
        private.remove()


@pytest.fixture(scope="module")
def replica(primary: PostgresServer) -> Iterator[PostgresServer]:
    follower = PostgresServer(*FAST, primary=primary)
    try:
        follower.start()
        yield follower
    finally:
        follower.remove()


# ------------------------------------------------------------------------------------------------------- classification


def test_only_data_loss_is_fatal_once_the_settings_have_worked() -> None:
    kinds = [kind for kind in vars(asyncpg).values() if isinstance(kind, type) and issubclass(kind, errors.ERRORS)]
    translated = {kind: errors.translate(kind("text"), "the database", has_worked=True) for kind in [*kinds, OSError]}
    assert len(translated) > 200 and all(isinstance(error, FfdError) and error.hint for error in translated.values())
    assert [kind for kind in kinds if isinstance(translated[kind], PluginError)] == [asyncpg.DataCorruptedError]


def test_revoked_privileges_and_unknown_errors_are_retried(tmp_path: Path) -> None:
    async def job(dsn: str) -> None:
        async with (
            admin(dsn) as db,
            opened(await as_role(db, dsn, "CREATE SCHEMA ffd AUTHORIZATION {}"), tmp_path) as store,
        ):
            lease = await lead(store)
            faults = {
                "REVOKE ALL ON ffd.lease, ffd.fence FROM limited": "GRANT ALL ON ffd.lease, ffd.fence TO limited",
                "ALTER SCHEMA ffd RENAME TO other": "ALTER SCHEMA other RENAME TO ffd",
            }
            for number, (damage, repair) in enumerate(faults.items(), 1):
                await db.execute(damage)
                await raises(Unavailable, renew(store, lease))
                await raises(Unavailable, store.commit(in_week(0, lease, number)))
                await db.execute(repair)
                assert await renew(store, lease) == lease
                assert (await store.commit(in_week(0, lease, number))).number == number

    run(job(new_database(NAME)))


async def as_role(db: asyncpg.Connection, dsn: str, grants: str) -> str:
    """Create a role without any privilege on the database, run `grants` for it, and return its DSN."""
    if not await db.fetchval("SELECT to_regrole('limited')"):
        await db.execute("CREATE ROLE limited LOGIN")
    await db.execute(grants.replace("{}", "limited"))
    return dsn.replace("//ffd@", "//limited@")


# ------------------------------------------------------------------------------------------------------------- failover


def was_tried(silent: socket.socket) -> bool:
    """Return whether anyone has connected to a listening socket since the last call."""
    count = 0
    while select.select([silent], [], [], 0)[0]:
        silent.accept()[0].close()
        count += 1
    return count > 0


async def check_tried_once(silent: socket.socket, dsn: str, directory: Path) -> None:
    """Check that the store gets past `silent`, and that its later connections start with the server that worked."""
    async with opened(dsn, directory) as store:
        assert was_tried(silent)
        with patch.object(connections, "NEXT_HOST_S", 60):  # On a busy machine, a working server is slow too.
            assert (await commit(store, await lead(store), inventory("n1"))).number == 1
        assert not was_tried(silent)


def test_a_silent_host_does_not_hide_the_others(tmp_path: Path) -> None:
    new_database(NAME)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        dsn = server().network_dsn(NAME).replace("@", f"@127.0.0.1:{silent.getsockname()[1]},")
        assert run(doctor(dsn)) == {"database": "ok"} and was_tried(silent)
        run(check_tried_once(silent, dsn, tmp_path))


def resolve_as(monkeypatch: pytest.MonkeyPatch, names: tuple[str, ...], addresses: tuple[str, ...]) -> None:
    real_lookup = socket.getaddrinfo

    def lookup(name: str, *args: Any, **options: Any) -> Any:
        found = addresses if name in names else [name]
        return [entry for address in found for entry in real_lookup(address, *args, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", lookup)


def test_a_silent_address_does_not_hide_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    new_database(NAME)
    dsn = server().network_dsn(NAME)
    resolve_as(monkeypatch, ("db.test",), ("127.0.0.2", "127.0.0.1"))
    with socket.create_server(("127.0.0.2", urlsplit(dsn).port)) as silent:
        run(check_tried_once(silent, dsn.replace("127.0.0.1", "db.test"), tmp_path))


def test_statements_sent_to_a_silent_primary_end_once_another_host_answers(tmp_path: Path) -> None:
    async def job() -> None:
        async with WireProxy(server()) as old, WireProxy(server()) as new:
            new.decide = lambda message: "cut"
            async with opened(
                old.dsn(NAME).replace(f":{old.port}", f":{old.port},127.0.0.1:{new.port}"), tmp_path
            ) as store:
                lease = await lead(store)
                await store.commit(in_week(0, lease, 1))
                old.decide, new.decide = lambda message: "hang", lambda message: ""
                pending = asyncio.create_task(store.commit(in_week(0, lease, 2)))
                await raises(Unavailable, renew(store, lease))
                assert await store.hold(lease.owner, "", 10_000, 0, lease.epoch)
                assert (await asyncio.wait_for(pending, postgres.WRITE_S / 2)).number == 2

    new_database(NAME)
    run(job())


@pytest.mark.parametrize("option", ["", "&target_session_attrs=any"])
def test_the_store_leaves_a_demoted_server(
    tmp_path: Path, primary: PostgresServer, replica: PostgresServer, option: str
) -> None:
    """One host name points at a replica for a while, and then at the primary again."""

    async def job() -> None:
        dsn = await primary.new_database(NAME)
        async with WireProxy(primary) as name, opened(name.dsn(NAME) + option, tmp_path) as store, admin(dsn) as db:
            lease = await lead(store)
            await until(db, "(SELECT replay_lsn = pg_current_wal_lsn() FROM pg_stat_replication)")
            name.target = replica
            await db.execute(HANG_UP)
            await until_closed(db, store._writer, store._lease_connection, *store._readers._all)
            if option:
                await store.list_workflows(ListQuery())
            assert "read-only replica" in (await raises(Unavailable, renew(store, lease))).message
            async with admin(replica.dsn(NAME)) as other:
                await until(other, f"NOT EXISTS (SELECT {SESSIONS})")
            name.target = primary
            assert await renew(store, lease) == lease

    run(job())


# --------------------------------------------------------------------------------------------------------- transactions


@pytest.mark.parametrize("inside", ["WITH fence", "CREATE TABLE"])
def test_a_rolled_back_transaction_leaves_no_trace_in_memory(tmp_path: Path, inside: str) -> None:
    def cut_commit(message: Message) -> Action:
        return "cut" if message.sql == "COMMIT" and any(sql.startswith(inside) for sql in message.transaction) else ""

    async def job() -> None:
        async with WireProxy(server()) as proxy:
            async with opened(proxy.dsn(NAME), tmp_path) as store:
                lease = await lead(store)
                proxy.decide = cut_commit
                await raises(Unavailable, store.commit(in_week(0, lease, 1)))
                assert await renew(store, lease) == lease
                assert (await store.load(lease)).head.number == 0
            proxy.decide = lambda message: ""
            async with opened(proxy.dsn(NAME), tmp_path) as store:
                assert (await store.load(lease)).head.number == 0
                assert (await store.commit(in_week(0, lease, 1))).number == 1

    new_database(NAME)
    run(job())


@pytest.mark.parametrize("check", [connections.DISCONNECT_CHECK[0], "an_old_server_lacks_this"])
def test_statements_that_time_out_end_on_the_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, check: str
) -> None:
    monkeypatch.setattr(connections, "DISCONNECT_CHECK", (check, "100ms"))

    async def job(dsn: str) -> None:
        async with opened(dsn, tmp_path) as store, admin(dsn) as locker, admin(dsn) as db:
            lease = await lead(store)
            await locker.execute("BEGIN; LOCK ffd.commits")
            monkeypatch.setattr(postgres, "READ_S", 0.3)
            for _ in range(2):
                await raises(Unavailable, store.has(postgres.event_log.GENESIS))
            await raises(Unavailable, renew(store, lease))
            await until(db, f"NOT EXISTS (SELECT {SESSIONS} AND wait_event_type = 'Lock')")

    run(job(new_database(NAME)))


@pytest.mark.parametrize(("kind", "sql"), [("Q", "COMMIT"), ("B", "SELECT substring")], ids=["idle", "mid-statement"])
def test_a_leader_that_freezes_while_it_adds_a_partition_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, sql: str
) -> None:
    monkeypatch.setattr(connections, "IDLE", connections.IDLE.replace("5s", "1s"))
    monkeypatch.setattr(schema, "END_HUNG_SESSIONS", schema.END_HUNG_SESSIONS.replace("5s", "1s"))
    monkeypatch.setattr(postgres, "TAKEOVER_S", 0.6)
    frozen = asyncio.Event()

    def freeze(message: Message) -> Action:
        if message.kind == kind and message.sql.startswith(sql):
            frozen.set()
        return "hang" if frozen.is_set() else ""

    async def job(dsn: str) -> None:
        async with opened(dsn, tmp_path) as standby, WireProxy(server()) as proxy:
            leader = await opened(proxy.dsn(NAME), tmp_path).__aenter__()
            lease = await lead(leader)
            proxy.decide = freeze
            pending = asyncio.create_task(leader.commit(in_week(0, lease, 1)))
            await frozen.wait()
            outcomes: list[Any] = [await standby.hold("standby", "", TTL_MS, 0)]
            while not isinstance(outcomes[-1], Lease) and len(outcomes) < 10:
                outcomes += await asyncio.gather(standby.hold("standby", "", TTL_MS, TTL_MS), return_exceptions=True)
            assert outcomes[-1] == Lease(2, "standby", TTL_MS)
        await raises(Unavailable, pending)
        await leader.close()

    run(job(new_database(NAME)))


def test_an_interrupted_sweep_reports_the_deleted_workflows_and_hides_their_events(tmp_path: Path) -> None:
    async def job() -> None:
        async with WireProxy(server()) as proxy, opened(proxy.dsn(NAME), tmp_path) as store:
            await commit(store, await lead(store), added("a"), accepted(1), ended(1), accepted(2))
            proxy.decide = lambda message: "cut" if message.sql.startswith("DELETE FROM ffd.items") else ""
            assert await store.sweep(AT_MS + 1, 1, 1, 10) == [1]
            events = [event for entry in await all_entries(store) for event in entry.events]
            assert {getattr(event, "workflow", 0) for event in events} == {0, 2}
            await raises(Unavailable, store.sweep(AT_MS + 1, 1, 1, 10))

    new_database(NAME)
    run(job())


# ------------------------------------------------------------------------------------------------------- administration


def test_an_upgrade_needs_the_privilege_to_add_tables(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def job(dsn: str) -> None:
        async with opened(dsn, tmp_path), admin(dsn) as db:
            await db.execute("DROP TABLE ffd.audit, ffd.archived, ffd.workflow_keys, ffd.archived_keys, ffd.migrations")
            grants = "GRANT USAGE ON SCHEMA ffd TO {}; GRANT ALL ON ALL TABLES IN SCHEMA ffd TO {}"
            limited = await as_role(db, dsn, grants)
            error = await raises(WrongSettings, opened(limited, tmp_path).__aenter__())
            assert "GRANT CREATE ON SCHEMA ffd" in error.hint
            await db.execute("GRANT CREATE ON SCHEMA ffd TO limited")
            async with opened(limited, tmp_path) as store:
                lease = await lead(store)
                while await store.migrate(lease):
                    pass
                assert "cannot lock out older standbys" in caplog.text

    run(job(new_database(NAME)))


def test_a_role_that_does_not_own_the_tables_keeps_writing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tables, "PARTITION_RETRY_S", 0.0)
    caplog.set_level(logging.WARNING, tables.__name__)

    async def job(dsn: str) -> None:
        async with opened(dsn, tmp_path) as store:
            lease = await lead(store)
            for week in (0, 1):
                await store.commit(in_week(week, lease, week + 1))
        async with admin(dsn) as db:
            grants = "GRANT ALL ON SCHEMA ffd TO {}; GRANT ALL ON ALL TABLES IN SCHEMA ffd TO {}"
            limited = await as_role(db, dsn, grants)
            assert await doctor(limited) == {"database": "ok", "database-owner": "warn"}
            async with opened(limited, tmp_path) as store:
                assert "does not own the tables" in caplog.text
                await store.commit(in_week(2, lease, 3))
                assert "cannot add this week's" in caplog.text
                await store.sweep(AT_MS, 1, 1, 10)
                assert len(await tables.weeks_of(db, "commits")) == 2
                await db.execute("ALTER TABLE ffd.commits OWNER TO limited; ALTER TABLE ffd.story OWNER TO limited")
                await store.commit(in_week(2, lease, 4))
                assert len(await tables.weeks_of(db, "commits")) == 3
                assert (await store.verify()).faults == ()

    run(job(new_database(NAME)))


def test_maintenance_at_the_change_of_week_does_not_block_commits(tmp_path: Path) -> None:
    async def job(dsn: str) -> None:
        async with opened(dsn, tmp_path) as store, admin(dsn) as db:
            lease = await lead(store)
            await store.commit(in_week(0, lease, 1))
            await db.execute("BEGIN; ANALYZE ffd.commits")
            assert (await store.commit(in_week(1, lease, 2))).number == 2

    run(job(new_database(NAME)))


def test_the_tables_of_an_earlier_release_can_be_published(tmp_path: Path, primary: PostgresServer) -> None:
    async def job() -> None:
        dsn = await primary.new_database("published")
        async with opened(dsn, tmp_path), admin(dsn) as db:
            assert await doctor(dsn) == {"database": "ok"}
            for table in ("lease", "fence", "format"):
                await db.execute(f"ALTER TABLE ffd.{table} REPLICA IDENTITY DEFAULT")
            await db.execute("CREATE PUBLICATION everything FOR ALL TABLES")
        assert await doctor(dsn) == {"database": "ok", "replica-identity": "warn"}
        async with opened(dsn, tmp_path) as store:
            lease = await lead(store)
            await commit(store, lease, added("a"), accepted(1), ended(1))
            await store.commit(msgspec.structs.replace(in_week(1, lease, 2), format=postgres.FORMAT + 1))
            assert await store.sweep(AT_MS + 1, 1, 1, 10) == [1]
            assert await renew(store, lease) == lease

    run(job())


def test_synchronous_commit_is_checked_while_running(tmp_path: Path, primary: PostgresServer) -> None:
    async def job() -> None:
        dsn = await primary.new_database(NAME)
        async with opened(dsn, tmp_path) as store, admin(dsn) as db:
            lease = await lead(store)
            await store.commit(in_week(0, lease, 1))
            for value in ("off", "on"):
                await db.execute(f"ALTER SYSTEM SET synchronous_commit = {value}")
                await db.execute("SELECT pg_reload_conf()")
                await until(db, f"current_setting('synchronous_commit') = '{value}'")
                if value == "off":
                    assert "synchronous_commit" in (await raises(Unavailable, renew(store, lease))).message
                    await raises(Unavailable, store.commit(in_week(0, lease, 2)))
            assert await renew(store, lease) == lease
            assert (await store.commit(in_week(0, lease, 2))).number == 2

    run(job())


def test_a_plan_cached_for_a_small_partition_uses_its_index(tmp_path: Path) -> None:
    async def job(dsn: str) -> None:
        async with admin(dsn) as db:
            async with opened(dsn, tmp_path) as store:
                lease = await lead(store)
                for number in range(1, 201):
                    await store.commit(in_week(0, lease, number))
                    await renew(store, lease)
                    if number == 20:
                        await db.execute("ANALYZE")
            await until(db, f"NOT EXISTS (SELECT {SESSIONS})")  # sessions report their statistics when they end
            scanned = await db.fetchval("SELECT sum(seq_tup_read) FROM pg_stat_user_tables WHERE relname ~ '^commits_'")
            assert scanned < 200

    run(job(new_database(NAME)))


def test_text_that_the_database_cannot_hold_matches_nothing_and_is_refused(tmp_path: Path) -> None:
    async def job() -> None:
        await server().perform("CREATE DATABASE latin TEMPLATE template0 ENCODING 'LATIN1'")
        async with opened(server().dsn("latin"), tmp_path) as store:
            lease = await lead(store)
            first = batch(lease.epoch, 1, added("a"), accepted(1))
            listings = [msgspec.structs.replace(listing, by="日") for listing in first.listings]
            await raises(Refusal, store.commit(msgspec.structs.replace(first, listings=listings)))
            await store.commit(first)
            for query in (ListQuery(name="a\0b"), ListQuery(project="a\0b"), ListQuery(by="日")):
                assert await store.list_workflows(query) == []

    run(job())


@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs the openssl command")
def test_channel_binding_is_replaced_by_verifying_the_certificate(
    tmp_path: Path, primary: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = primary.directory / "data"
    for directory in (data, tmp_path):
        request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=db -keyout server.key"
        arguments = [*request.split(), "-out", "server.crt", "-addext", "subjectAltName=IP:127.0.0.1,DNS:db.test"]
        subprocess.run(["openssl", *arguments], cwd=directory, check=True, capture_output=True)
    os.chown(data / "server.key", data.stat().st_uid, -1)

    async def job() -> None:
        await primary.new_database(NAME)
        async with admin(primary.dsn(NAME)) as db:
            await db.execute("ALTER SYSTEM SET ssl = on")
            await db.execute("SELECT pg_reload_conf()")
            await until(db, "current_setting('ssl') = 'on'")
        dsn = f"{primary.network_dsn(NAME)}?sslmode=require&channel_binding=require&connect_timeout=5&keepalives=1"
        monkeypatch.setenv("SSL_CERT_FILE", str(data / "server.crt"))
        assert await doctor(dsn) == {"database": "ok"}
        resolve_as(monkeypatch, ("db.test", "other.test"), ("127.0.0.2", "127.0.0.1"))
        assert await doctor(dsn.replace("127.0.0.1", "db.test")) == {"database": "ok"}
        assert await doctor(dsn.replace("127.0.0.1", "other.test")) != {"database": "ok"}  # the name is verified
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "server.crt"))
        assert "not trusted" in (await raises(Unavailable, opened(dsn, tmp_path).__aenter__())).message
        await raises(WrongSettings, opened(f"{dsn}&sslcert=/nowhere", tmp_path).__aenter__())

    run(job())


# -------------------------------------------------------------------------------------------------------- fast takeover


@pytest.mark.parametrize("is_pooled", [False, True])
def test_a_standby_takes_over_early_only_after_a_sign_of_death(tmp_path: Path, is_pooled: bool) -> None:
    async def poll(standby: PostgresStore, now_ms: int, count: int = 5) -> Lease | LeaseInfo:
        for _ in range(count):  # the address is probed in the background
            if isinstance(response := await standby.hold("standby", "", 10_000, now_ms), Lease):
                break
        return response

    async def job(dsn: str) -> None:
        listener = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0)
        address = f"grpc://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        async with opened(dsn, tmp_path) as standby, admin(dsn) as db:
            async with opened(dsn, tmp_path) as leader:
                leader._server.is_pooled = is_pooled
                leader.promise_effect_window(1_000)
                await leader.hold("leader", address, 10_000, 0)
                await db.execute(f"{HANG_UP} AND pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')")
                await until(db, "NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory')")
                if not is_pooled:  # Behind a pooler, the leader takes no lock.
                    await until_closed(db, leader._lease_connection)
                await leader.hold("leader", address, 10_000, 0, 1)  # reconnects, and takes the lock again
                for now_ms in (0, 9_000):
                    assert await poll(standby, now_ms) == LeaseInfo(1, "leader", address)
                await leader.hold("leader", address, 10_000, 0, 1)
            listener.close()
            for now_ms in (9_000, 10_249):
                assert isinstance(await poll(standby, now_ms), LeaseInfo)
            assert await poll(standby, 10_250, 1_000) == Lease(2, "standby", 10_000)

    run(job(new_database(NAME)))
