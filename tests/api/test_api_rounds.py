"""Test that the client's `if_round` reaches the core through every gRPC method that has it."""

from functools import partial
from pathlib import Path

import pytest
from support.api.shared_daemon import WAITS, ended, shared_daemon

from ffd.errors import Refusal

pytestmark = pytest.mark.process


@pytest.mark.anyio
async def test_requests_for_an_earlier_round_are_refused(tmp_path: Path) -> None:
    async with shared_daemon(tmp_path) as shared:
        client = shared.owner
        workflow = (await client.submit(WAITS)).workflow
        await client.cancel("llm.1", if_round=1)
        await ended(shared.daemon, workflow)
        await client.retry("llm.1", key="k", if_round=1)
        assert (await client.retry("llm.1", key="k", if_round=2)).duplicate
        approve, retry_task = partial(client.approve, task="t"), partial(client.retry, task="t")
        for call in (client.cancel, client.suspend, client.resume, client.retry, retry_task, approve):
            with pytest.raises(Refusal, match="is now in round 2"):
                await call("llm.1", if_round=1)
            with pytest.raises(Refusal, match="if_round must be 0 or more"):
                await call("llm.1", if_round=-1)
        await approve("llm.1", if_round=2)
        assert await ended(shared.daemon, workflow) == "succeeded"
