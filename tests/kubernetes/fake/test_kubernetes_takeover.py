"""Test failover when the leader is killed or frozen while a gang is running.

The two daemons have separate state directories and share a Postgres database and a fake cluster.
"""

import json
import signal
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import config_of, until_empty, until_succeeded
from support.kubernetes.fake_nodes import Life
from support.kubernetes.fake_sidecars import sending_logs
from support.kubernetes.kubernetes_world import KubernetesWorld, fake_world
from support.waiting import eventually_async

from ffd.client.client import Client
from ffd.testing.polling import next_poll
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.postgres, pytest.mark.safety]

GANG = json.dumps({"name": "gang", "tasks": {"train": {"command": ["train"], "gang": 3}}}).encode()
SINGLE_TASK = json.dumps({"name": "one", "tasks": {"first": {"command": ["true"]}}}).encode()
Scenario = Callable[[KubernetesWorld, RealDaemon, RealDaemon], Coroutine[Any, Any, None]]


def run_with_standby(directory: Path, scenario: Scenario, logs_dir: str = "") -> None:
    """Run a test scenario with a leader and a standby."""
    dsn = new_database("kubernetes")

    async def main() -> None:
        async with fake_world(directory) as world:
            config = Path(config_of(world))
            daemon = f'[daemon]\nstore = "postgres"\nlease_ttl_ms = "3s"\nlogs_dir = "{logs_dir}"\n'
            config.write_text(f'{config.read_text().replace("[daemon]", daemon)}[postgres]\ndsn = "{dsn}"\n')
            world.nodes.behave = lambda pod: Life(waits=True)
            leader, standby = [RealDaemon(directory / name, "--config", str(config)) for name in ("one", "two")]
            try:
                await leader.start()
                await standby.stand_by()
                async with sending_logs(world, (leader, standby)):
                    await scenario(world, leader, standby)
            finally:
                for head in (leader, standby):
                    if head.process is not None and head.process.poll() is None:
                        head.kill()

    anyio.run(main)


async def running_gang(client: Client) -> tuple[str, list[str]]:
    """Submit a gang, wait until it runs, and return the workflow ID and the pod names."""
    name = str((await client.submit(GANG)).workflow)
    async for page in client.watch(name, token="0.0"):
        if any(event.kind == "AttemptRunning" for event in page.events):
            break
    return name, [f"ffd-{name}-train-0-1-{rank}" for rank in range(3)]


async def logs_of(client: Client, name: str) -> dict[int, bytes]:
    """Return the logs that `ffd logs` would show, by rank."""
    logs: dict[int, bytes] = {}
    async for batch in client.follow_log(name, follow=False):
        for lines in batch.lines:
            logs[lines.rank] = logs.get(lines.rank, b"") + lines.data
    return logs


async def until_logs_are(client: Client, name: str, expected: dict[int, bytes]) -> None:
    with anyio.fail_after(30):
        while await logs_of(client, name) != expected:
            await next_poll()


def test_new_leader_adopts_running_pods(tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld, leader: RealDaemon, standby: RealDaemon) -> None:
        async with leader.client() as client:
            name, pods = await running_gang(client)
        await anyio.to_thread.run_sync(leader.kill)
        await world.nodes.finish(pods[0])  # This pod exits while there is no leader.
        async with standby.client() as client:
            assert (await client.get(name)).state == "running"
            for pod in pods[1:]:
                await world.nodes.finish(pod)
            await until_succeeded(client, name)
            await until_empty(world)
        assert world.nodes.started == dict.fromkeys(pods, 1)

    run_with_standby(tmp_path, scenario)


async def finished_workflow(world: KubernetesWorld, client: Client) -> str:
    world.nodes.behave = lambda pod: Life(log=("done",))
    name = str((await client.submit(SINGLE_TASK)).workflow)
    await until_succeeded(client, name)
    world.nodes.behave = lambda pod: Life(waits=True)
    return name


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_frozen", [False, True], ids=["killed", "frozen"])
def test_logs_in_shared_directory_are_complete_after_failover(is_frozen: bool, tmp_path: Path) -> None:
    """When a frozen leader resumes, it reads the batches that waited. Their lines must not appear twice."""
    (tmp_path / "logs").mkdir()

    async def scenario(world: KubernetesWorld, leader: RealDaemon, standby: RealDaemon) -> None:
        async with leader.client() as client:
            ended = await finished_workflow(world, client)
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
            # A standby would redirect to the frozen leader.
            await eventually_async(client.status, lambda status: status.role == "leader")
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

    run_with_standby(tmp_path, scenario, str(tmp_path / "logs"))


def test_log_stored_on_other_head_node_shows_notice(tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld, leader: RealDaemon, standby: RealDaemon) -> None:
        async with leader.client() as client:
            ended = await finished_workflow(world, client)
            assert await logs_of(client, ended) == {0: b"done\n"}
        await until_empty(world)  # Otherwise the new leader would fetch the log from the pod.
        await anyio.to_thread.run_sync(leader.kill)
        async with standby.client() as client:
            (gap,) = [lines async for batch in client.follow_log(ended, follow=False) for lines in batch.lines]
            assert (gap.data, gap.dropped_reason) == (b"", "missing") and "another head node" in gap.dropped_detail

    run_with_standby(tmp_path, scenario)
