"""Measure an unchanged program on the local runtime, with a stand-in for the GPU driver."""

import json
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd
from support.sampling import nvml_stand_in

from ffd.client.client import Client
from ffd.core.pages import UsePage

pytestmark = [pytest.mark.full, pytest.mark.anyio, pytest.mark.skipif(not shutil.which("cc"), reason="needs cc")]
SMI = "#!/bin/sh\nfor n in 0 1; do echo NVIDIA H100, 81920, $n, 0:0:0.0, Disabled, GPU-$n; done\n"
PROGRAM = "import signal; data = b'x' * (64 << 20); signal.pause()"
TASK = {"command": [sys.executable, "-S", "-c", PROGRAM], "resources": {"gpus": 1, "memory": "128Mi"}, "gang": 2}


async def measured(client: Client, is_done: Callable[[UsePage], object]) -> UsePage:
    with anyio.fail_after(120):
        while not ((use := (await client.items("w", "t", history=True))[0].use) and is_done(use)):
            await anyio.sleep(0.5)  # Samples cause no event to wait for.
    return use


async def test_an_adopted_gang_is_measured_and_its_use_outlives_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    env = nvml_stand_in.build(tmp_path)
    nvml_stand_in.set_devices(env, "GPU-1 -1 10 -1 1024 ok", "GPU-0 -1 90 -1 2048 ok")
    (tmp_path / "nvidia-smi").write_text(SMI)
    (tmp_path / "nvidia-smi").chmod(0o755)
    for name, value in {**env, "PATH": f"{tmp_path}:{os.environ['PATH']}"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    daemon = RealDaemon(tmp_path / "d")

    def ffd(*arguments: str) -> str:
        result = run_ffd("--address", daemon.address, *arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    await daemon.start()
    try:
        async with daemon.client() as client:
            await client.submit(json.dumps({"name": "w", "tasks": {"t": TASK}}).encode())
            async for page in client.watch("w", token="0.0"):
                if any(event.kind == "AttemptRunning" for event in page.events):
                    break
        daemon.kill()
        await daemon.start()
        async with daemon.client() as client:
            use = await measured(client, lambda use: all(each.gpu_percent for each in use.replicas))
            assert [each.gpu_percent for each in use.replicas] == [90, 10]
            assert all(64 << 20 < (each.memory_bytes or 0) < 128 << 20 for each in use.replicas)
            assert not (await client.series("w")).series
    finally:
        async with daemon.client() as client:
            await client.cancel("w")
            async for _ in client.watch("w", token="0.0"):
                pass
    try:
        described, plotted = ffd("describe", "w"), ffd("metrics", "w", "--use", "--name", "memory_gib")
    finally:
        daemon.stop()
    assert "% of 1" in described and "2GiB of 80GiB" in described
    assert "requested: 128MiB" in plotted and "second " in plotted
