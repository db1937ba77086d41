"""Test `ffd store copy` from SQLite to Postgres and back while tasks keep running."""

import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.load import assert_ran_exactly_once, document, lines_of

from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.postgres, pytest.mark.safety]

SETTINGS = """
[postgres]
dsn = "{dsn}"
[local]
allow_shared_store = true
"""


def test_a_live_workflow_moves_to_postgres_and_back(tmp_path: Path) -> None:
    (tmp_path / "ffd.toml").write_text(SETTINGS.format(dsn=new_database("moved")))
    anyio.run(_move, tmp_path)


async def _move(tmp_path: Path) -> None:
    journal, gate, state, config = (tmp_path / name for name in ("journal", "gate", "state", "ffd.toml"))

    async def ffd(*arguments: str) -> str:
        command = [sys.executable, "-m", "ffd.cli.main", *arguments, "--config", str(config), "--state", str(state)]
        return (await anyio.run_process(command)).stdout.decode()

    workflows = []
    for store, next_store in (("sqlite", "postgres"), ("postgres", "sqlite"), ("sqlite", "")):
        daemon = RealDaemon(state, "--config", str(config), "--store", store, "--pretend", "4x8:H100")
        await daemon.start()
        async with daemon.client() as client:
            assert [(await client.get(str(workflow_id))).state for workflow_id in workflows] == ["running"] * len(
                workflows
            )
            if not next_store:
                gate.touch()
            workflows.append((await client.submit(document(journal, gate))).workflow)
            async for page in client.watch(str(workflows[-1]), token="0.0"):
                if next_store and page.events:
                    break
            for workflow in [] if next_store else workflows:
                async for _ in client.watch(str(workflow), token="0.0"):
                    pass
        assert daemon.stop() == 0
        if next_store:
            assert f"{store} and {next_store} both end at commit" in await ffd("store", "copy", store, next_store)
    assert_ran_exactly_once(lines_of(journal), workflows)
    await ffd("fsck")
