"""Test that a GPU fault in a pod's log reaches the core, which retries the task on another node."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import config_of, until_succeeded
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import fake_world

pytestmark = [pytest.mark.full, pytest.mark.process]

WORKFLOW = {"name": "ecc", "tasks": {"train": {"command": ["train"], "resources": {"gpus": 1}}}}


@pytest.mark.anyio
async def test_ecc_error_is_retried_on_another_node_without_using_a_retry(tmp_path: Path) -> None:
    used: list[str] = []

    def behave(pod: dict[str, Any]) -> Life:
        used.append(pod["spec"]["nodeName"])
        return Life(exit_code=1, log=("CUDA error: uncorrectable ECC error encountered",)) if len(used) == 1 else Life()

    async with fake_world(tmp_path) as world:
        world.nodes.behave = behave
        daemon = RealDaemon(world.directory / "d", "--config", config_of(world))
        await daemon.start()
        try:
            async with daemon.client() as client:
                name = str((await client.submit(json.dumps(WORKFLOW).encode())).workflow)
                await until_succeeded(client, name)
                (item,) = await client.items(name, "train")
        finally:
            await asyncio.to_thread(daemon.stop)
    assert (item.user_failures, item.infra_failures) == (0, 1)
    assert len(set(used)) == 2
