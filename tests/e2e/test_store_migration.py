"""`ffd store copy` under a live workflow: from SQLite to Postgres and back, while its tasks go on."""

from __future__ import annotations

import sys
from pathlib import Path

import anyio
import pytest
from harness import RealDaemon
from load import document, lines_of, nothing_lost_or_doubled

from ffd.testing.postgres import NO_POSTGRES, new_database, programs

pytestmark = pytest.mark.skipif(programs() is None, reason=NO_POSTGRES)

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
    for store, other in (("sqlite", "postgres"), ("postgres", "sqlite"), ("sqlite", "")):
        daemon = RealDaemon(state, "--config", str(config), "--store", store, "--pretend", "4x8:H100")
        await daemon.start()
        async with daemon.client() as client:
            assert [(await client.get(str(one))).state for one in workflows] == ["running"] * len(workflows)
            if not other:
                gate.touch()
            workflows.append((await client.submit(document(journal, gate))).workflow)
            async for page in client.watch(str(workflows[-1]), token="0.0"):
                if other and page.events:
                    break
            for workflow in [] if other else workflows:
                async for _ in client.watch(str(workflow), token="0.0"):
                    pass
        assert daemon.stop() == 0
        if other:
            assert f"{store} and {other} both end at commit" in await ffd("store", "copy", store, other)
    nothing_lost_or_doubled(lines_of(journal), workflows)
    await ffd("fsck")
