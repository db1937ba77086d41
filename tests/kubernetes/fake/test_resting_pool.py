"""Test what a real daemon asks of the autoscaler while a node of a pool rests."""

import asyncio
import json
import time
from pathlib import Path

import pytest
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd
from support.kubernetes.daemon_runs import config_of
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import KubernetesWorld, in_cluster
from support.kubernetes.node_pool import POOL
from support.waiting import eventually_async

from ffd.client.client import Client
from ffd.plugins.runtime.kubernetes.capacity.autoscaling import INTERVAL_S, SETTLE_S

pytestmark = [pytest.mark.full, pytest.mark.process]

BROKEN = "node-0004"


def workflow(replicas: int) -> bytes:
    return json.dumps({"tasks": {"t": {"command": ["train"], "gang": replicas, "resources": {"gpus": 8}}}}).encode()


@in_cluster
async def test_a_short_rest_grows_no_pool(world: KubernetesWorld) -> None:
    async def submit(user: str, replicas: int = 1) -> str:
        token = await asyncio.to_thread(run_ffd, "daemon", "token", user, "--project", "*", "--config", config)
        async with await Client.connect(daemon.address, token=token.stdout.strip()) as client:
            return str((await client.submit(workflow(replicas))).workflow)

    def placeholders_count() -> int:
        return sum("/ffd-autoscaling/pods/" in path for path in world.api.objects)

    async def expect_placeholders(count: int) -> None:
        await eventually_async(placeholders_count, count.__eq__)
        settled_at_s = time.monotonic() + SETTLE_S + 4 * INTERVAL_S
        await eventually_async(lambda: placeholders_count() != count or time.monotonic() > settled_at_s)
        assert placeholders_count() == count

    world.nodes.behave = lambda pod: Life(exit_code=1) if pod["spec"]["nodeName"] == BROKEN else Life(waits=True)
    config = Path(config_of(world))
    config.write_text(config.read_text().replace("[daemon]", f'[daemon]\ntokens_file = "{config}.tokens"') + POOL)
    await asyncio.to_thread(run_ffd, "daemon", "token", "me", "--config", config)
    daemon = RealDaemon(world.directory / "d", "--config", str(config))
    await daemon.start()
    try:
        await submit("owner", 4)
        await eventually_async(lambda: len(world.nodes.started) == 4)
        await world.nodes.add(1, first=4, pool="h100")
        async with daemon.client() as client:
            for user in ("ann", "bob", "cy"):
                name = await submit(user)
                await eventually_async(lambda name=name: client.get(name), lambda run: run.state == "failed")
        await submit("waits-for-the-rest")
        await expect_placeholders(0)
        await submit("needs-another-node")
        await expect_placeholders(1)
        assert len(world.nodes.started) == 4 + 3
    finally:
        await asyncio.to_thread(daemon.stop)
