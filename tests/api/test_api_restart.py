"""Test who may restart a task, and what the audit log records."""

from pathlib import Path

import pytest
from support.api.shared_daemon import shared_daemon

from ffd.api.auth.permissions import owner_of
from ffd.errors import Refusal
from ffd.plugins.support.simulated_task import Behaviour
from ffd.protocol.shapes import Submission

pytestmark = [pytest.mark.process, pytest.mark.safety]

SOURCE = b"name: llm\nparams: {lr: a}\ntasks: {t: {run: 'sleep 600', env: {LR: '${{ params.lr }}'}}}"


@pytest.mark.anyio
async def test_update_by_a_colleague_is_audited_and_ends_the_ownership(tmp_path: Path) -> None:
    async with shared_daemon(tmp_path) as shared:
        shared.world.cluster.behave = lambda launch, rank: Behaviour(duration_ms=3_600_000)
        owner, ana = shared.owner, shared.users["ana"]
        writable, readable = [str((await owner.submit(SOURCE, project=p)).workflow) for p in ("research", "robotics")]
        update = Submission(source=SOURCE, params={"lr": "private"})
        with pytest.raises(Refusal, match="requires the write permission"):
            await ana.restart(readable, document=update)
        with pytest.raises(Refusal, match="item must be an index"):
            await ana.restart(writable, "t", -2)
        await ana.restart(writable, pause=True)
        assert owner_of(await ana.get(writable))
        assert not (await ana.restart(writable, "t", document=update, key="k")).duplicate
        assert (await ana.restart(writable, "t", document=update, key="k")).duplicate
        assert not owner_of(await ana.get(writable))
        details = [each.detail async for each in ana.audit("research") if each.action == "restart"]
        assert details == ["task=t params=lr new_file=true", "pause=true"]
