"""Run the programs that measure a pod as local processes, from the SDK's archive, against a real daemon."""

from __future__ import annotations

import asyncio
import base64
import json
import shutil
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import KubernetesWorld, in_cluster
from support.kubernetes.launches import make_launch
from support.kubernetes.local_container import run_container
from support.kubernetes.pod_settings import request_of, settings_of
from support.kubernetes.sidecar_checks import CREDENTIALS, SETTINGS
from support.sampling import nvml_stand_in

from ffd.core.effects import Staging
from ffd.plugins._runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins._runtime.kubernetes.manifest.sdk_volume import SDK_DIR, sdk_map
from ffd.testing._ports import free_ports

pytestmark = pytest.mark.process

WORKFLOW = {"name": "w", "tasks": {"t": {"command": ["cat"], "resources": {"gpus": 1}, "gang": 2}}}
WRAPPER = f"""import os, sys; sys.path.append('{SDK_DIR}/sdk.zip')
from ffd._runner.use_reports import reporting_use
with reporting_use(os.environ, True):
    sys.stdin.read()"""


@pytest.mark.parametrize("settings", ["", SETTINGS])
def test_the_wrapper_reports_only_if_there_is_no_sidecar(settings: str) -> None:
    launch = make_launch(resources=request_of(settings_of(settings)), staging=Staging())
    (task,) = pod_of(settings_of(settings), launch, 0, CREDENTIALS)["spec"]["containers"]
    plan = next(variable["value"] for variable in task["env"] if variable["name"] == "FFD_STAGING_0")
    assert json.loads(plan)["reports_use"] == (not settings)


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("cc"), reason="the stand-in for NVML needs a C compiler")
@in_cluster
async def test_the_sidecar_and_the_wrapper_report_the_gpus_of_their_pods(world: KubernetesWorld) -> None:
    directory, pods = world.directory, asyncio.Queue[dict[str, Any]]()
    world.nodes.behave = lambda pod: pods.put_nowait(pod) or Life(waits=True)
    (directory / "spool").mkdir()
    (directory / "sdk.zip").write_bytes(base64.b64decode(sdk_map()["binaryData"]["sdk.zip"]))
    driver = nvml_stand_in.build(directory)
    nvml_stand_in.set_devices(driver, "GPU-0 -1 90 -1 1 ok", "GPU-1 -1 10 -1 1 ok")
    address = f"grpc://127.0.0.1:{free_ports(1)[0]}"
    (directory / "ffd.toml").write_text(
        f'[daemon]\nruntime = "kubernetes"\nadvertise_to_tasks = "{address}"\n'
        f'[kubernetes]\nkubeconfig = "{world.api.kubeconfig}"\nimage = "any"\nsidecar_image = "ffd"\n'
    )
    daemon = RealDaemon(directory / "d", "--config", str(directory / "ffd.toml"), "--listen", address)
    await daemon.start()
    async with daemon.client() as client:
        await client.submit(json.dumps(WORKFLOW).encode())
        gang = sorted([await pods.get(), await pods.get()], key=lambda pod: pod["metadata"]["name"])
        first, second = (pod["spec"]["containers"][0] for pod in gang)
        for rank, task in enumerate((first, second)):
            added = {**driver, "NVIDIA_VISIBLE_DEVICES": f"GPU-{rank}"}.items()
            task["env"] = [*task["env"], *({"name": name, "value": value} for name, value in added)]
        wrapper = {**second, "command": ["python", "-I", "-S", "-c", WRAPPER]}
        processes = [run_container(each, directory) for each in (first, wrapper, gang[0]["spec"]["initContainers"][0])]
        try:
            with anyio.fail_after(120):
                percents: list[float | None] = []
                while percents != [90, 10]:
                    await anyio.sleep(0.5)  # Samples cause no event to wait for.
                    use = (await client.items("w", "t", history=True))[0].use
                    percents = [each.gpu_percent for each in use.replicas] if use else []
        finally:
            processes[-1].terminate()
            for process in processes:
                await asyncio.to_thread(process.communicate)
            await asyncio.to_thread(daemon.stop)
    assert [process.returncode for process in processes] == [0, 0, 0]
