"""Run the programs that measure a pod as local processes, from the SDK's archive, against a real daemon."""

import asyncio
import base64
import json
import shutil
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import DAEMON_HOST, KubernetesWorld, in_cluster
from support.kubernetes.local_container import run_container
from support.sampling import nvml_stand_in

from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import sdk_map
from ffd.testing.ports import free_ports

pytestmark = pytest.mark.process

WORKFLOW = {"name": "w", "tasks": {"t": {"command": ["cat"], "resources": {"gpus": 1}, "gang": 2}}}


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("cc"), reason="the stand-in for NVML needs a C compiler")
@in_cluster
async def test_the_sidecars_report_the_gpus_of_their_pods(world: KubernetesWorld) -> None:
    directory, pods = world.directory, asyncio.Queue[dict[str, Any]]()
    world.nodes.behave = lambda pod: pods.put_nowait(pod) or Life(waits=True)
    driver = nvml_stand_in.build(directory)
    nvml_stand_in.set_devices(driver, "GPU-0 -1 90 -1 1 ok", "GPU-1 -1 10 -1 1 ok")
    (port,) = free_ports(1)
    address = f"grpc://127.0.0.1:{port}"
    (directory / "ffd.toml").write_text(
        f'[daemon]\nruntime = "kubernetes"\nadvertise_to_tasks = "grpc://{DAEMON_HOST}:{port}"\n'
        f'[kubernetes]\nkubeconfig = "{world.api.kubeconfig}"\nimage = "any"\nsidecar_image = "ffd"\n'
    )
    daemon = RealDaemon(directory / "d", "--config", str(directory / "ffd.toml"), "--listen", address)
    await daemon.start()
    async with daemon.client() as client:
        await client.submit(json.dumps(WORKFLOW).encode())
        gang = sorted([await pods.get(), await pods.get()], key=lambda pod: pod["metadata"]["name"])
        processes = []
        for rank, pod in enumerate(gang):
            volumes = directory / f"pod-{rank}"
            (volumes / "spool").mkdir(parents=True)
            (volumes / "sdk.zip").write_bytes(base64.b64decode(sdk_map()["binaryData"]["sdk.zip"]))
            (volumes / "token").write_text(await world.nodes.token_of(pod))
            (task,), (sidecar,) = pod["spec"]["containers"], pod["spec"]["initContainers"]
            added = {**driver, "NVIDIA_VISIBLE_DEVICES": f"GPU-{rank}"}.items()
            task["env"] = [*task["env"], *({"name": name, "value": value} for name, value in added)]
            processes += [run_container(task, volumes), run_container(sidecar, volumes)]
        try:
            with anyio.fail_after(120):
                percents: list[float | None] = []
                while percents != [90, 10]:
                    await anyio.sleep(0.5)  # Samples cause no event to wait for.
                    use = (await client.items("w", "t", history=True))[0].use
                    percents = [each.gpu_percent for each in use.replicas] if use else []
        finally:
            for sidecar in processes[1::2]:
                sidecar.terminate()
            for process in processes:
                await asyncio.to_thread(process.communicate)
            await asyncio.to_thread(daemon.stop)
    assert [process.returncode for process in processes] == [0, 0, 0, 0]
