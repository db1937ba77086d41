"""Test that daemons with different databases never stop each other's pods, and that a daemon recognizes its own."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest
from support.kubernetes.daemon_runs import until_succeeded
from support.kubernetes.kubernetes_world import KubernetesWorld, fake_world, in_cluster, with_settings
from support.kubernetes.outages import ENDLESS, degraded, running_daemon
from support.waiting import eventually_async

from ffd.daemon import bootstrap
from ffd.errors import WrongSettings, only_error
from ffd.host.config.settings import build
from ffd.plugins.runtime.kubernetes.lifecycle.ownership import STORE
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.process, pytest.mark.safety]

NAME = "ffd-1-serve-0-1-0"
PATH = f"/api/v1/namespaces/ffd/pods/{NAME}"


async def leave_pod_running(world: KubernetesWorld) -> None:
    """Start a pod from the state directory `d`."""
    async with running_daemon(world) as (_, client):
        await client.submit(ENDLESS)
        await eventually_async(lambda: NAME in world.nodes.started)
    assert STORE in world.api.objects[PATH]["metadata"]["labels"]


def is_untouched(world: KubernetesWorld) -> bool:
    metadata = world.api.objects[PATH]["metadata"]
    return "deletionTimestamp" not in metadata and bool(metadata["finalizers"])


async def second_daemon_is_refused(world: KubernetesWorld) -> None:
    with pytest.raises((WrongSettings, ExceptionGroup)) as raised:
        async with running_daemon(world, "second"):
            pass
    assert f"the pod ffd/{NAME} belongs to an ffd daemon with another database" in str(only_error(raised.value))
    assert is_untouched(world)


async def pod_is_adopted(world: KubernetesWorld, state: str, **settings: object) -> None:
    async with running_daemon(world, state, **settings) as (running, client):
        assert not degraded(running)
        await world.nodes.finish(NAME)
        await until_succeeded(client, "1")
    assert world.nodes.started == {NAME: 1}


@in_cluster
async def test_second_daemon_refuses_to_start(world: KubernetesWorld) -> None:
    await leave_pod_running(world)
    await second_daemon_is_refused(world)
    await pod_is_adopted(world, "d")


@in_cluster
async def test_leader_with_another_namespace_and_log_directory_adopts_the_pod(world: KubernetesWorld) -> None:
    await leave_pod_running(world)
    for namespace in ("second", "ml-{tenant}", "third"):
        (file,) = world.directory.glob("d/**/namespaces")
        file.unlink()
        with_settings(world, namespace=namespace)
        async with running_daemon(world):
            assert file.read_text().split() == ["ffd", namespace]
    file.unlink()
    await pod_is_adopted(world, "d")


@in_cluster
async def test_daemons_that_started_idle_leave_each_others_pods_alone(world: KubernetesWorld) -> None:
    async with running_daemon(world) as (_, first), running_daemon(world, "second") as (running, second):
        await first.submit(ENDLESS)
        await eventually_async(lambda: NAME in world.nodes.started and "another database" in degraded(running))
        await second.submit(ENDLESS)  # Its pod would have the same name.
        async for _ in second.watch("1", token="0.0"):
            pass
        assert (await second.get("1")).state == "failed"
    async with running_daemon(world, "second") as (running, _):
        assert "another database" in degraded(running) and is_untouched(world)
        async with running_daemon(world) as (_, first):
            await world.nodes.finish(NAME)
            await until_succeeded(first, "1")
            await eventually_async(lambda: not degraded(running))


@in_cluster
async def test_accepting_the_loss_of_a_database_deletes_its_pods(world: KubernetesWorld) -> None:
    await leave_pod_running(world)
    (world.directory / "second").mkdir(mode=0o700)
    (world.directory / "second/accepted-loss").touch()  # The marker that `--accept-loss` creates.
    async with running_daemon(world, "second"):
        await eventually_async(lambda: PATH not in world.api.objects)


@pytest.mark.full
@pytest.mark.postgres
def test_pods_are_adopted_after_a_store_copy(tmp_path: Path) -> None:
    postgres = {"dsn": new_database("ownership")}

    async def scenario() -> None:
        async with fake_world(tmp_path) as world:
            await leave_pod_running(world)
            settings = build({"daemon": {"state_dir": str(tmp_path / "d")}, "postgres": postgres}, "test")
            await bootstrap.copy(settings, "sqlite", "postgres", False)
            await pod_is_adopted(world, "elsewhere", store="postgres", postgres=postgres)

    asyncio.run(scenario())


@pytest.mark.parametrize(("survives", "has_mark"), [(True, False), (False, True)])
def test_a_restored_state_directory_is_noticed(survives: bool, has_mark: bool, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path) as world:
            await leave_pod_running(world)
            shutil.copytree(tmp_path / "d", tmp_path / "backup")
            async with running_daemon(world) as (_, client):
                await client.submit(ENDLESS)
                await eventually_async(lambda: "ffd-2-serve-0-1-0" in world.nodes.started)
                if not survives:
                    for name in (NAME, "ffd-2-serve-0-1-0"):
                        await world.nodes.finish(name)
                    await eventually_async(lambda: not any("/pods/" in path for path in world.api.objects))
            mark = "/api/v1/namespaces/ffd/configmaps/ffd-mark"
            assert json.loads(world.api.objects[mark]["data"]["mark"])["next_workflow"] == 3
            if not has_mark:
                del world.api.objects[mark]
            async with running_daemon(world, "backup") as (_, client):
                await eventually_async(lambda: PATH.replace("-1-serve", "-2-serve") not in world.api.objects)
                name = NAME if survives else "ffd-1-serve-0-1001-0"
                await eventually_async(lambda: name in world.nodes.started)
                await world.nodes.finish(name)
                await until_succeeded(client, "1")
                assert (await client.submit(ENDLESS)).handle.endswith(".1001")
            assert set(world.nodes.started.values()) == {1}

    asyncio.run(scenario())
