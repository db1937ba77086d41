"""Two head nodes, each with a state directory of its own, on one Postgres and one fake cluster: the leader dies, or
freezes, under a gang that runs."""

from __future__ import annotations

import json
import signal
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import anyio
import anyio.lowlevel
import pytest
from fake_nodes import Life
from harness import RealDaemon
from kubernetes_world import KubernetesWorld, fake_world
from test_kubernetes_daemon import config_of, until_empty, until_succeeded

from ffd.api.logs import OTHER_NODE_NOTICE
from ffd.client.client import Client
from ffd.testing.postgres import NO_POSTGRES, new_database, programs

pytestmark = pytest.mark.skipif(programs() is None, reason=NO_POSTGRES)

GANG = json.dumps({"name": "gang", "tasks": {"train": {"command": ["train"], "gang": 3}}}).encode()
ONE = json.dumps({"name": "one", "tasks": {"first": {"command": ["true"]}}}).encode()
Scene = Callable[[KubernetesWorld, RealDaemon, RealDaemon], Coroutine[Any, Any, None]]


def play(folder: Path, scene: Scene, logs_dir: str = "") -> None:
    """With a leader and a standby."""
    dsn = new_database("kubernetes")

    async def whole() -> None:
        async with fake_world(folder) as world:
            config = Path(config_of(world))
            daemon = f'[daemon]\nstore = "postgres"\nlease_ttl_ms = "1s"\nlogs_dir = "{logs_dir}"\n'
            config.write_text(f'{config.read_text().replace("[daemon]", daemon)}[postgres]\ndsn = "{dsn}"\n')
            world.nodes.behave = lambda pod: Life(waits=True)
            leader, standby = [RealDaemon(folder / name, "--config", str(config)) for name in ("one", "two")]
            try:
                await leader.start()
                await standby.stand_by()
                await scene(world, leader, standby)
            finally:
                for one in (leader, standby):
                    if one.process is not None and one.process.poll() is None:
                        one.kill()

    anyio.run(whole)


async def running_gang(client: Client) -> tuple[str, list[str]]:
    """The workflow, and its pods."""
    name = str((await client.submit(GANG)).workflow)
    async for page in client.watch(name, token="0.0"):
        if any(event.kind == "AttemptRunning" for event in page.events):
            break
    return name, [f"ffd-{name}-train-0-1-{rank}" for rank in range(3)]


async def logs_of(client: Client, name: str) -> dict[int, bytes]:
    """What `ffd logs` gives, by rank."""
    found: dict[int, bytes] = {}
    async for batch in client.follow_log(name, follow=False):
        for lines in batch.lines:
            found[lines.rank] = found.get(lines.rank, b"") + lines.data
    return found


async def until_logs_are(client: Client, name: str, wanted: dict[int, bytes]) -> None:
    with anyio.fail_after(30):
        while await logs_of(client, name) != wanted:
            await anyio.lowlevel.checkpoint()


def test_the_other_head_node_goes_on_with_the_pods_that_run(tmp_path: Path) -> None:
    async def scene(world: KubernetesWorld, leader: RealDaemon, standby: RealDaemon) -> None:
        async with leader.client() as client:
            name, pods = await running_gang(client)
        await anyio.to_thread.run_sync(leader.kill)
        await world.nodes.finish(pods[0])  # while nobody leads
        async with standby.client() as client:
            assert (await client.get(name)).state == "running"
            for pod in pods[1:]:
                await world.nodes.finish(pod)
            await until_succeeded(client, name)
            await until_empty(world)
        assert world.nodes.started == dict.fromkeys(pods, 1)

    play(tmp_path, scene)


async def one_that_ended(world: KubernetesWorld, client: Client) -> str:
    world.nodes.behave = lambda pod: Life(log=("done",))
    name = str((await client.submit(ONE)).workflow)
    await until_succeeded(client, name)
    world.nodes.behave = lambda pod: Life(waits=True)
    return name


@pytest.mark.parametrize("is_frozen", [False, True], ids=["killed", "frozen"])
def test_logs_in_a_shared_directory_are_whole_whoever_leads(is_frozen: bool, tmp_path: Path) -> None:
    """One that froze wakes up with lines that it has not written yet, and writes them."""
    (tmp_path / "logs").mkdir()

    async def scene(world: KubernetesWorld, leader: RealDaemon, standby: RealDaemon) -> None:
        async with leader.client() as client:
            ended = await one_that_ended(world, client)
            name, pods = await running_gang(client)
            for pod in pods:
                await world.nodes.write(pod, "one", "two")
            await until_logs_are(client, name, dict.fromkeys(range(3), b"one\ntwo\n"))
        assert leader.process is not None
        if is_frozen:
            leader.process.send_signal(signal.SIGSTOP)
        else:
            await anyio.to_thread.run_sync(leader.kill)
        for pod in pods:
            await world.nodes.write(pod, "three")
        async with standby.client() as client:
            while (await client.status()).role != "leader":  # it would send us to one that is frozen
                await anyio.lowlevel.checkpoint()
            await until_logs_are(client, name, dict.fromkeys(range(3), b"one\ntwo\nthree\n"))
            if is_frozen:
                leader.process.send_signal(signal.SIGCONT)
                await leader.says('"standing by"')
            for pod in pods:
                await world.nodes.write(pod, "four")
                await world.nodes.finish(pod)
            await until_succeeded(client, name)
            assert await logs_of(client, name) == dict.fromkeys(range(3), b"one\ntwo\nthree\nfour\n")
            assert await logs_of(client, ended) == {0: b"done\n"}

    play(tmp_path, scene, str(tmp_path / "logs"))


def test_readers_are_told_of_logs_on_the_disk_of_another_head_node(tmp_path: Path) -> None:
    async def scene(world: KubernetesWorld, leader: RealDaemon, standby: RealDaemon) -> None:
        async with leader.client() as client:
            ended = await one_that_ended(world, client)
            assert await logs_of(client, ended) == {0: b"done\n"}
        await until_empty(world)  # whoever leads next would read the log of a pod that is still there
        await anyio.to_thread.run_sync(leader.kill)
        async with standby.client() as client:
            assert await logs_of(client, ended) == {0: OTHER_NODE_NOTICE}

    play(tmp_path, scene)
