"""Test export and cold logs while two head nodes, which share Postgres but no directory, are killed in turn."""

import asyncio
import json
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import anyio
import pytest
from redis.asyncio import Redis
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import config_of, until_succeeded
from support.kubernetes.fake_nodes import Life
from support.kubernetes.fake_sidecars import sending_logs
from support.kubernetes.kubernetes_world import KubernetesWorld, fake_world
from support.servers.clickhouse import clickhouse
from support.servers.lifecycle import free_ports
from support.servers.redis import redis_server
from support.servers.s3 import s3_server
from support.waiting import eventually_async

from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.postgres, pytest.mark.safety]
PATIENCE_S = 120
SETTINGS = """
[postgres]
dsn = "{dsn}"
[[export.sinks]]
name = "bus"
kind = "redis"
url = "redis://127.0.0.1:{port}"
[cold_logs]
interval_ms = 200
"""


class Task:
    """The only task of a workflow, which runs until the test ends it. `output` is what it has written."""

    def __init__(self, world: KubernetesWorld, workflow: int) -> None:
        self.world, self.workflow, self.output = world, str(workflow), b""
        self.pod = f"ffd-{workflow}-talk-0-1-0"

    async def write(self) -> None:
        lines = [f"line {number} after byte {len(self.output)} é" for number in range(200)]
        self.output += "".join(f"{line}\n" for line in lines).encode()
        await self.world.nodes.write(self.pod, *lines)

    async def finish(self) -> None:
        await self.write()
        await self.world.nodes.finish(self.pod)


async def start_task(world: KubernetesWorld, daemon: RealDaemon) -> Task:
    async with daemon.client() as client:
        task = Task(world, (await client.submit(b"tasks: {talk: {command: [talk]}}")).workflow)
    await world.api.until(lambda: task.pod in world.nodes.started)
    await task.write()
    return task


def logs_command(daemon: RealDaemon, task: Task, *options: str) -> list[str]:
    return [
        "env",
        f"FFD_ADDRESS={daemon.address}",
        sys.executable,
        "-m",
        "ffd.cli.main",
        "logs",
        task.workflow,
        *options,
    ]


async def scenario(world: KubernetesWorld, leader: RealDaemon, standby: RealDaemon, redis: Redis) -> None:
    world.nodes.behave = lambda pod: Life(waits=True)
    await leader.start()
    await standby.stand_by()
    tasks = [long := await start_task(world, leader)]
    for _ in range(2):  # the second takeover returns to a head node whose copy of the long log is outdated
        tasks += [before := await start_task(world, leader), between := await start_task(world, leader)]
        async with await anyio.open_process(logs_command(standby, between, "-f")) as follower:
            try:
                followed = await follower.stdout.receive()
                await before.finish()
                async with leader.client() as client:
                    await until_succeeded(client, before.workflow)
                await long.write()
                leader.kill()
                await between.finish()
                await long.write()
                await standby.says('"loaded"')
                assert followed + b"".join([data async for data in follower.stdout]) == between.output
            except BaseException:
                follower.kill()
                raise
        leader, standby = standby, leader
        async with leader.client() as client:  # before the former leader can ship anything
            assert (await client.read_log(before.workflow, "talk")).data == before.output
        await standby.stand_by()
    await long.finish()
    async with leader.client() as client:
        for task in tasks:
            await until_succeeded(client, task.workflow)
            assert (await client.read_log(task.workflow, "talk")).data == task.output
        assert (await anyio.run_process(logs_command(leader, long))).stdout == long.output
        expected = [event.id async for batch in client.events(token="0.0", follow=False) for event in batch.events]
        await eventually_async(client.sinks, lambda sinks: sinks[0].state == "idle")
    received = [json.loads(fields[b"event"])["id"] for _, fields in await redis.xrange("ffd-events")]
    assert received[: len(expected)] == expected
    assert not list(world.directory.glob("**/*.diverged"))


async def run(directory: Path, settings: str, port: int) -> None:
    async with fake_world(directory) as world, Redis(host="127.0.0.1", port=port) as redis:
        config = Path(config_of(world))
        config.write_text(config.read_text().replace("[daemon]", '[daemon]\nstore = "postgres"') + settings)
        heads = [RealDaemon(directory / name, "--config", str(config)) for name in "ab"]
        try:
            with anyio.fail_after(PATIENCE_S):
                async with sending_logs(world, heads):
                    await scenario(world, *heads, redis)
        finally:
            for head in heads:
                if head.process is not None and head.process.poll() is None:
                    await asyncio.to_thread(head.kill)
                print(*head.lines, sep="\n")


@pytest.mark.parametrize("store", ["blobs", pytest.param("clickhouse", marks=pytest.mark.full)])
def test_no_event_and_no_byte_of_a_log_is_lost(store: str, tmp_path: Path) -> None:
    with ExitStack() as stack:
        (port,) = free_ports(1)
        stack.enter_context(redis_server(tmp_path / "redis", port))
        settings = SETTINGS.format(dsn=new_database(f"history_{store}"), port=port) + f'store = "{store}"\n'
        if store == "blobs":
            blobs = stack.enter_context(s3_server(tmp_path)).settings()
            settings += "[blobs]\n" + "".join(f'{name} = "{value}"\n' for name, value in blobs.items())
        else:
            settings += f'url = "{stack.enter_context(clickhouse(tmp_path / "clickhouse")).url}"\n'
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="ffd-"))  # short, because it holds sockets
        anyio.run(run, Path(directory), settings, port)
