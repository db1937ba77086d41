"""Test that a daemon outlives a restart of the real API server, which denies requests while it starts."""

import asyncio
from pathlib import Path

import pytest
from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.daemon_runs import until_succeeded
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import real_world
from support.kubernetes.outages import GANG, degraded, running_daemon
from support.kubernetes.plane_fixtures import CONFIG
from support.waiting import eventually_async

pytestmark = [pytest.mark.timeout(600), pytest.mark.safety]


def test_gang_submitted_during_a_restart_runs_once(tmp_path: Path) -> None:
    async def scenario(plane: ControlPlane, kubeconfig: Path) -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world, running_daemon(world) as (running, client):
            world.nodes.behave = lambda pod: Life()
            world.nodes._watching.cancel()  # The fake nodes do not survive an outage.
            command = plane.kill_api_server()
            workflow = str((await client.submit(GANG)).workflow)
            await eventually_async(lambda: degraded(running))
            await asyncio.to_thread(plane.start_api_server, command)
            world.nodes._watching = asyncio.create_task(world.nodes._watch())
            await until_succeeded(client, workflow)
            await eventually_async(lambda: not degraded(running))
            assert list(world.nodes.started.values()) == [1, 1] and (await client.status()).epoch == 1

    (tmp_path / "plane").mkdir()
    try:
        plane = ControlPlane(tmp_path / "plane")
    except NotInstalled as error:
        pytest.skip(str(error))
    with plane:
        plane.kubectl("apply", "-k", str(CONFIG))
        plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
        asyncio.run(scenario(plane, plane.write_daemon_kubeconfig(tmp_path / "kubeconfig")))
