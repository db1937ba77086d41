"""Stop an idle task in a real daemon, with a stand-in for the GPU driver."""

import json
import os
import shutil
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.sampling import nvml_stand_in

pytestmark = [pytest.mark.full, pytest.mark.anyio, pytest.mark.skipif(not shutil.which("cc"), reason="needs cc")]
SMI = "#!/bin/sh\nfor n in 0 1; do echo NVIDIA H100, 81920, $n, 0:0:0.0, Disabled, GPU-$n; done\n"
TASK = {"command": [sys.executable, "-S", "-c", "import signal; signal.pause()"], "resources": {"gpus": 1}}


async def test_only_the_idle_task_is_stopped_and_its_usage_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    env = nvml_stand_in.build(tmp_path)
    nvml_stand_in.set_devices(env, "GPU-0 -1 90 -1 2048 ok", "GPU-1 -1 0 -1 1024 ok")
    (tmp_path / "nvidia-smi").write_text(SMI)
    (tmp_path / "nvidia-smi").chmod(0o755)
    (tmp_path / "ffd.toml").write_text('[idle_gpus]\nstop_after_ms = "1s"\n')
    for name, value in {**env, "PATH": f"{tmp_path}:{os.environ['PATH']}"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    daemon = RealDaemon(tmp_path / "d", "--config", str(tmp_path / "ffd.toml"))
    await daemon.start()
    try:
        async with daemon.client() as client:
            try:
                for name in ("busy", "idle"):
                    await client.submit(json.dumps({"name": name, "tasks": {"t": TASK}}).encode(), project=name)
                with anyio.fail_after(120):
                    async for _ in client.watch("idle", token="0.0"):
                        pass
                assert "its GPUs were idle for 1s" in (await client.get("idle")).cause.message
                assert (await client.get("busy")).state == "running"
                log = (await client.read_log("idle", "t")).data.decode()
                assert 0 <= log.index("GPUs have been idle") < log.index("`idle_gpus.stop_after_ms` is stopping")
            finally:
                for page in await client.list():
                    if page.state == "running":
                        await client.cancel(page.handle)
                        async for _ in client.watch(page.handle, token="0.0"):
                            pass
        daemon.stop()
        await daemon.start()
        async with daemon.client() as client:
            busy, idle = (row.measured for row in (await client.usage()).rows)
    finally:
        daemon.stop()
    assert busy.busy_gpu_hours == pytest.approx(0.9 * busy.gpu_hours, rel=0.01) and not busy.idle_gpu_hours
    assert idle.idle_gpu_hours == idle.gpu_hours > 0 == idle.busy_gpu_hours
