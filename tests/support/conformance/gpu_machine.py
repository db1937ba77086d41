"""A simulated machine with GPUs."""

import os

import pytest

from ffd.core.spec import Resources
from ffd.plugins.runtime.local.host import hardware

SLICES = """GPU 0: H100 (UUID: GPU-a)
  MIG 1g.10gb Device 0: (UUID: MIG-a0)
  MIG 1g.10gb Device 1: (UUID: MIG-a1)
GPU 1: H100 (UUID: GPU-b)
  MIG 1g.10gb Device 0: (UUID: MIG-b0)"""
PRINT = 'echo "[${CUDA_VISIBLE_DEVICES-unset}]"'
ONE, NONE, OMITTED = Resources(gpu_count=1), Resources(is_cpu_only=True), Resources()


@pytest.fixture
def machine(tmp_path, monkeypatch):
    # The runtime postpones a launch if the GPU check takes longer than this. A daemon would repeat it; tests do not.
    monkeypatch.setattr(hardware, "WAIT_S", 60)

    def set_up(gpus, visible, order=None):
        tool, listing = tmp_path / "nvidia-smi", "\n".join(gpus)
        tool.write_text(f'#!/bin/sh\nif [ "$1" = -L ]; then echo "{SLICES}"; else echo "{listing}"; fi\n')
        tool.chmod(0o755)
        monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
        for name, value in (("CUDA_VISIBLE_DEVICES", visible), ("CUDA_DEVICE_ORDER", order)):
            monkeypatch.delenv(name, raising=False) if value is None else monkeypatch.setenv(name, value)

    return set_up
