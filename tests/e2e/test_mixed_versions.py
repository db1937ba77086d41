"""A daemon of an earlier release and a current one share a Postgres database without deposing each other."""

from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.load import assert_ran_exactly_once, document, lines_of
from support.e2e.releases import for_live_upgrades, install, unpack_release
from support.waiting import eventually

from ffd.testing.postgres import new_database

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


class OldDaemon(RealDaemon):
    """A daemon that runs an earlier release, which is installed in the directory `site`."""

    def spawn(self) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONPATH", str(Path("site").absolute()))
            super().spawn()


@pytest.fixture
def daemons(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str) -> Iterator[tuple[RealDaemon, RealDaemon]]:
    """Provide an old daemon with the default lease and a current daemon with a much shorter one."""
    monkeypatch.chdir(tmp_path)
    install(unpack_release(version, tmp_path / "old"))
    dsn = new_database("mixed")
    for name, ttl_ms in (("old", 10_000), ("new", 2_000)):
        Path(f"{name}.toml").write_text(SETTINGS.format(ttl_ms=ttl_ms, dsn=dsn))
    old = OldDaemon(tmp_path / "state", "--config", "old.toml", "--pretend", "4x8:H100")
    new = RealDaemon(tmp_path / "state", "--config", "new.toml", "--pretend", "4x8:H100")
    new.address += "2"
    yield old, new
    Path("gate").touch()
    for daemon in (old, new):
        if daemon.process is not None and daemon.process.poll() is None:
            daemon.stop()


@for_live_upgrades()
def test_a_rolling_upgrade_runs_each_task_once(daemons: tuple[RealDaemon, RealDaemon]) -> None:
    anyio.run(_replace_old_leader, *daemons)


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


async def _finish(new: RealDaemon, workflow: int, journal: Path, gate: Path) -> None:
    gate.touch()
    async with new.client() as client:
        async for _ in client.watch(str(workflow), token="0.0"):
            pass
    assert_ran_exactly_once(lines_of(journal), [workflow])
