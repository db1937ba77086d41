"""A daemon of an earlier release and a current one share a Postgres database without deposing each other."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import anyio
import asyncpg
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.load import assert_ran_exactly_once, document, lines_of
from support.e2e.releases import NEWEST, for_releases, install, unpack_release
from support.waiting import eventually

from ffd.plugins._store.lease import LEGACY_TTL_MS
from ffd.plugins._store.postgres.settings import PostgresSettings
from ffd.plugins._store.postgres.store import PostgresStore
from ffd.testing._postgres import new_database

pytestmark = [pytest.mark.postgres, pytest.mark.safety]

SETTINGS = """
[daemon]
store = "postgres"
lease_ttl_ms = {ttl_ms}
[postgres]
dsn = "{dsn}"
[local]
allow_shared_store = true
"""
END_SESSIONS = """SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE application_name = 'ffd' AND datname = current_database()"""


class OldDaemon(RealDaemon):
    """A daemon that runs an earlier release, which is installed in the directory `site`."""

    def spawn(self) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONPATH", str(Path("site").absolute()))
            super().spawn()


@pytest.fixture
def daemons(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str
) -> Iterator[tuple[str, RealDaemon, RealDaemon]]:
    """Provide a DSN, an old daemon with the default lease, and a current daemon with a much shorter one."""
    monkeypatch.chdir(tmp_path)
    install(unpack_release(version, tmp_path / "old"))
    dsn = new_database("mixed")
    for name, ttl_ms in (("old", 10_000), ("new", 2_000)):
        Path(f"{name}.toml").write_text(SETTINGS.format(ttl_ms=ttl_ms, dsn=dsn))
    old = OldDaemon(tmp_path / "state", "--config", "old.toml", "--pretend", "4x8:H100")
    new = RealDaemon(tmp_path / "state", "--config", "new.toml", "--pretend", "4x8:H100")
    new.address += "2"
    yield dsn, old, new
    Path("gate").touch()
    for daemon in (old, new):
        if daemon.process is not None and daemon.process.poll() is None:
            daemon.stop()


@for_releases(NEWEST)
def test_a_rolling_upgrade_runs_each_task_once(daemons: tuple[str, RealDaemon, RealDaemon]) -> None:
    _, old, new = daemons
    anyio.run(_replace_old_leader, old, new)


async def _replace_old_leader(old: RealDaemon, new: RealDaemon) -> None:
    journal, gate = Path("journal").absolute(), Path("gate").absolute()
    await old.start()
    await new.stand_by()
    async with old.client() as client:
        workflow = (await client.submit(document(journal, gate))).workflow
    eventually(lambda: lines_of(journal), what="a task of the old leader")
    assert old.stop() == 0
    await new.says('"loaded"')
    await _finish(new, workflow, journal, gate)


@pytest.mark.parametrize("version", ["0.1.0"])  # Later leaders promise to stop launching before their lease expires.
def test_a_standby_waits_for_the_full_lease_of_an_old_leader(daemons: tuple[str, RealDaemon, RealDaemon]) -> None:
    """The old leader launches tasks for its whole TTL, so neither a lost session nor its death shortens the wait."""
    anyio.run(_take_over_from_old_leader, *daemons)


async def _take_over_from_old_leader(dsn: str, old: RealDaemon, new: RealDaemon) -> None:
    journal, gate = Path("journal").absolute(), Path("gate").absolute()
    await old.start()
    assert old.stop() == 0
    # The old standby must understand a current lease, and must not inherit its promise when it takes over.
    async with PostgresStore(PostgresSettings(dsn=dsn), Path()) as store:
        store.promise_effect_window(1_000)
        lease = await store.hold("current", "unix:/current", 60_000, 0)
        await old.stand_by()
        assert "current" in old.lines[-1] and "unix:/current" in old.lines[-1]
        await store.release(lease)
    await old.says('"loaded"')
    await new.stand_by()
    db = await asyncpg.connect(dsn)
    try:
        async with old.client() as client:
            workflow = (await client.submit(document(journal, gate))).workflow
        await db.execute(END_SESSIONS)
        renewals = await db.fetchval("SELECT renewals FROM ffd.lease")
        silent_since_s = asked_at_s = time.monotonic()
        while await db.fetchval("SELECT renewals FROM ffd.lease, pg_sleep(0.05)") == renewals:
            silent_since_s, asked_at_s = asked_at_s, time.monotonic()  # the last renewal comes after `silent_since_s`
        assert await db.fetchval("SELECT epoch FROM ffd.lease") == 3
    finally:
        await db.close()
    old.kill()
    await new.says('"loaded"')
    assert time.monotonic() - silent_since_s >= LEGACY_TTL_MS / 1000
    await _finish(new, workflow, journal, gate)


async def _finish(new: RealDaemon, workflow: int, journal: Path, gate: Path) -> None:
    gate.touch()
    async with new.client() as client:
        async for _ in client.watch(str(workflow), token="0.0"):
            pass
    assert_ran_exactly_once(lines_of(journal), [workflow])
