"""Test what users read about a gang: it stays short, it has the real cause, and it says which logs are missing."""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import anyio
import pytest
from support.backup.installation import small_disk
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd
from support.kubernetes.daemon_runs import PATIENCE_S, config_of
from support.kubernetes.fake_api import merged
from support.kubernetes.fake_nodes import Life
from support.kubernetes.fake_sidecars import sending_logs
from support.kubernetes.kubernetes_world import NODES_COUNT, KubernetesWorld, in_cluster

from ffd.client.client import Client
from ffd.testing.polling import next_poll

pytestmark = [pytest.mark.full, pytest.mark.process]


@asynccontextmanager
async def running_gang(world: KubernetesWorld, size: int, daemon_settings: str = "") -> AsyncIterator[Client]:
    config = Path(config_of(world))
    config.write_text(config.read_text().replace("[daemon]\n", f"[daemon]\n{daemon_settings}"))
    daemon = RealDaemon(world.directory / "d", "--config", str(config))
    await daemon.start()
    try:
        async with daemon.client() as client:
            task = {"command": ["train"], "gang": size, "resources": {"gpus": 8}}
            await client.submit(json.dumps({"name": "g", "tasks": {"t": task}}).encode())
            yield client
    finally:
        await asyncio.to_thread(daemon.stop)


async def output_of(world: KubernetesWorld, command: str, awaited: str = "") -> str:
    """Run an ffd command until its output contains `awaited`, and return that output."""
    state = world.directory / "d"
    env = {**os.environ, "FFD_STATE": str(state), "FFD_ADDRESS": RealDaemon(state).address}
    text = ""
    with anyio.move_on_after(PATIENCE_S):
        while True:
            result = await asyncio.to_thread(run_ffd, *command.split(), env=env)
            text = result.stdout + result.stderr
            if awaited in " ".join(text.split()):
                return text
            await next_poll()
    raise AssertionError(text)


@in_cluster
async def test_output_about_a_large_gang_is_short(world: KubernetesWorld) -> None:
    size = 48
    await world.nodes.add(size - NODES_COUNT, first=NODES_COUNT)
    world.nodes.behave = lambda pod: Life(waits=True, log=("hello",))
    async with running_gang(world, size) as client:
        await output_of(world, "events g", "running")
        commands = ["describe g", "describe g/t", "describe g/t[0]", "why g", "events g"]
        texts = [await output_of(world, command, "g") for command in commands]
        assert (await output_of(world, "get g/t -o wide")).count("node-") == size
        await client.cancel("g")
        await output_of(world, "why g", "was cancelled")
        texts += [await output_of(world, command) for command in commands]
        for text in texts:
            assert "error" not in text
            assert text.count("node-") < size / 2 and len(text.splitlines()) < size, text
        assert (await output_of(world, "events g --export")).count("replica.ended") == size
        assert (await output_of(world, "logs g")).count("hello") == size


@in_cluster
async def test_why_shows_the_message_of_a_refused_binding(world: KubernetesWorld) -> None:
    world.api.is_full = True  # Keeps the fake nodes away from the pods.
    condition = {"type": "PodScheduled", "status": "False", "reason": "SchedulerError", "message": "denied by policy"}
    async with running_gang(world, 2):
        await world.api.until(lambda: json.dumps(list(world.api.pods())).count("Unschedulable") == 2)
        for path in [path for path in world.api.objects if "/pods/" in path]:
            world.api.change(path, merged(world.api.objects[path], {"status": {"conditions": [condition]}}))
        text = await output_of(world, "why g", "Kubernetes cannot schedule the pod: denied by policy")
        assert "It starts as soon as" not in text


@in_cluster
async def test_a_full_log_disk_degrades_the_daemon_and_marks_the_logs(world: KubernetesWorld) -> None:
    """Rank 0 gets the disk's last pages, and rank 1 gets nothing."""
    world.nodes.behave = lambda pod: Life(waits=True)
    disk = world.directory / "logs"
    with small_disk(disk, "4m"):
        filler = disk / "filler"
        async with running_gang(world, 2, f'logs_dir = "{disk}"\n') as client:
            await output_of(world, "events g", "running")
            with suppress(OSError):
                filler.write_bytes(bytes(4 << 20))
            os.truncate(filler, filler.stat().st_size - (64 << 10))
            for name in sorted(world.nodes.started):
                world.nodes.pod(name).lines = [("2020-01-01T00:00:00Z", "x" * 999)] * 200
                await world.nodes.finish(name)
                await output_of(world, "daemon status", "cannot write logs (No space left on device)")
            await output_of(world, "why g", "succeeded")
            assert (await client.status()).degraded
            filler.unlink()
            with anyio.fail_after(PATIENCE_S):
                while (await client.status()).degraded:
                    await next_poll()
            text = await output_of(world, "logs g")
    assert "t#1:0 | [ffd] lines may be missing here: the log could not be written" in text
    assert "the log of t#1:1 is missing" in text
    assert "output was lost because" in text


@in_cluster
async def test_a_running_log_catches_up_once_the_disk_has_space(world: KubernetesWorld) -> None:
    world.nodes.behave = lambda pod: Life(waits=True)
    disk = world.directory / "logs"
    with small_disk(disk, "4m"):
        async with (
            running_gang(world, 1, daemon_settings=f'logs_dir = "{disk}"\n'),
            sending_logs(world, [RealDaemon(world.directory / "d")]),
        ):
            await output_of(world, "events g", "running")
            with suppress(OSError):
                (disk / "filler").write_bytes(bytes(4 << 20))
            (name,) = world.nodes.started
            await world.nodes.write(name, "hello")
            await output_of(world, "daemon status", "cannot write logs (No space left on device)")
            (disk / "filler").unlink()
            assert (await output_of(world, "logs g", "hello")).count("hello") == 1


@in_cluster
async def test_a_late_pod_does_not_hide_the_error_of_the_program(world: KubernetesWorld) -> None:
    error = "ModuleNotFoundError: No module named 'x'"
    lives = {"1-0": Life(exit_code=1, log=(error,)), "1-1": Life(fault="ContainerCreating")}  # by attempt and rank
    world.nodes.behave = lambda pod: lives.get(pod["metadata"]["name"][-3:], Life(waits=True))
    async with running_gang(world, 2):
        await output_of(world, "events g", "#2 running")  # The retry is free.
        assert error in await output_of(world, "why g", "attempt 1")
        assert "logs 'g.1/t[0].0'" in await output_of(world, "describe g/t[0]", error)
