"""The wrapper tells the daemon while it stores artifacts, so that the idle GPUs of an upload do not stop the task."""

import queue
from types import SimpleNamespace

import pytest

from ffd.runner.artifacts import store


def test_a_task_with_gpus_repeats_its_phase_without_an_idle_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "_PHASE_REPEAT_S", 0.01)
    phases: queue.Queue[str] = queue.Queue()
    setup = SimpleNamespace(plan={"idle_s": 0}, env={"FFD_GPU_COUNT": "1"}, daemon=SimpleNamespace(phase=phases.put))
    with store._staying_active(setup, "storing"):
        assert [phases.get(timeout=30) for _ in range(2)] == ["storing"] * 2
