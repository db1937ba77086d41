"""Run a pod's relay and shipper as local processes, from the SDK's archive, against a real daemon that is killed."""

import asyncio
import base64
import json
import os
from typing import Any

import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import until_succeeded
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import DAEMON_HOST, KubernetesWorld, in_cluster
from support.kubernetes.local_container import run_container

from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import sdk_map
from ffd.testing.ports import free_ports

pytestmark = [pytest.mark.full, pytest.mark.process]

WORKFLOW = {"name": "w", "tasks": {"t": {"command": ["cat"]}}}


@in_cluster
async def test_a_log_is_complete_although_the_daemon_was_killed(world: KubernetesWorld) -> None:
    directory, pods = world.directory, asyncio.Queue[dict[str, Any]]()
    world.nodes.behave = lambda pod: pods.put_nowait(pod) or Life(waits=True)
    (directory / "spool").mkdir()
    (directory / "sdk.zip").write_bytes(base64.b64decode(sdk_map()["binaryData"]["sdk.zip"]))
    (port,) = free_ports(1)
    address = f"grpc://127.0.0.1:{port}"
    (directory / "ffd.toml").write_text(
        f'[daemon]\nruntime = "kubernetes"\nadvertise_to_tasks = "grpc://{DAEMON_HOST}:{port}"\n'
        "[limits]\nmessage_bytes = 65536\n"
        f'[kubernetes]\nkubeconfig = "{world.api.kubeconfig}"\nimage = "any"\nsidecar_image = "ffd"\n'
    )
    daemon = RealDaemon(directory / "d", "--config", str(directory / "ffd.toml"), "--listen", address)
    await daemon.start()
    async with daemon.client() as client:
        await client.submit(json.dumps(WORKFLOW).encode())
        pod = await pods.get()
        (directory / "token").write_text(await world.nodes.token_of(pod))
        relay, shipper = (run_container(pod["spec"][kind][0], directory) for kind in ("containers", "initContainers"))
        assert relay.stdin is not None
        os.write(relay.stdin.fileno(), b"first\n")
        async for batch in client.follow_log("w", "t"):
            if batch.lines:
                break
    daemon.kill()
    rest = os.urandom(300_000)
    await asyncio.to_thread(relay.communicate, rest)
    await daemon.start()
    shipper.terminate()
    await asyncio.to_thread(shipper.communicate)
    await world.nodes.finish(pod["metadata"]["name"])
    async with daemon.client() as client:
        await until_succeeded(client, "w")
    await asyncio.to_thread(daemon.stop)
    assert next(directory.glob("d/runs/*/t.*.log")).read_bytes() == b"first\n" + rest
    assert (relay.returncode, shipper.returncode) == (0, 0)
