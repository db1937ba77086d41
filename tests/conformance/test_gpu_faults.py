"""A task gets exactly the GPUs that were assigned to it, and never a lost one. The drivers are stand-ins."""

import asyncio
import json
import random
import shlex
import shutil
import sys
import threading
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from support.conformance.gpu_machine import machine
from support.conformance.runtime_worlds import A, LocalWorld, launch_of, log_of
from support.doc_pages import ROOT
from support.gpus.stand_in_machine import uuid_of
from support.gpus.stand_in_runtime import built, gpus, last_node, on_gpu

from ffd.cli.admin import doctor
from ffd.core.model import Node
from ffd.core.reports import InventoryReported, LaunchFailed
from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.local.gpus import watcher as gpu_watcher
from ffd.plugins.runtime.local.gpus.driver import Driver, GpuStatus
from ffd.plugins.runtime.local.gpus.health import GpuHealth
from ffd.plugins.runtime.local.host import hardware
from ffd.plugins.runtime.local.host.machine import check_cuda_order, this_machine
from ffd.plugins.runtime.local.visible_gpus import may_renumber
from ffd.plugins.runtime.slurm.node_runtime import describe_node
from ffd.testing.conformance.runtime import attempt_of, opened

__all__ = ["built", "gpus", "machine"]  # fixtures
pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.skipif(not shutil.which("cc"), reason="needs cc")]
REPORT = shlex.join([sys.executable, "-S", str(ROOT / "tests/support/gpus/cuda_program.py"), "report"])
FAULTS = {"lost": "is lost", "gone": "is lost", "removed": "is lost", "reset": "needs a reset"}


def doctors_finding(state_dir):
    return doctor._check_gpus(SimpleNamespace(state=SimpleNamespace(text=str(state_dir))))


@pytest.mark.ci_cases(1)
@pytest.mark.safety
@pytest.mark.parametrize("seed", range(4))
def test_cuda_gives_a_task_its_assigned_gpu_whatever_fails_or_recovers(tmp_path, gpus, monkeypatch, seed):
    rng = random.Random(seed)
    subset = sorted(rng.sample(range(4), rng.randint(2, 4)))
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", ",".join(map(str, subset)))
    monkeypatch.setattr(gpu_watcher, "MAX_REUSE_S", 0)
    is_reversed = seed % 2 == 1
    gpus.set_default_order(is_reversed=is_reversed)
    world = LocalWorld(tmp_path)

    async def check(watched, attempt) -> None:
        states = rng.choices(["ok", "shared", *FAULTS], weights=[12, 4, 1, 1, 1, 1], k=4)
        gpus.set_states(" ".join(states))
        number = rng.choice(subset)
        env = rng.choice([{}, {}, {"CUDA_DEVICE_ORDER": "FASTEST_FIRST"}])
        prefix = rng.choice(["", "unset CUDA_DEVICE_ORDER; ", "CUDA_DEVICE_ORDER=FASTEST_FIRST "])
        await watched.launch(on_gpu(attempt, subset.index(number), prefix + REPORT, env=env))
        if states[number] in FAULTS:
            await watched.until(lambda reports: any(getattr(each, "attempt", None) == attempt for each in reports))
            refusal = watched.reports[-1]
            assert isinstance(refusal, LaunchFailed) and refusal.kind == "evicted"
            assert uuid_of(number) in refusal.message
            return
        await watched.exits(attempt)
        found = json.loads(log_of(world, attempt).removeprefix(b"found="))
        assert found["devices"] == [found["uuids"]] == [uuid_of(number)]
        assert (found["visible"] == str(number)) == (not env and not is_reversed and FAULTS.keys().isdisjoint(states))

    async def run() -> None:
        async with opened(world) as watched:
            await watched.runtime.inventory()
            for item in range(8):
                await check(watched, attempt_of("t", item=item))

    asyncio.run(run())


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("state", "position", "ending", "message"),
    [
        ("lost", 1, "exit 1", f"exit code 1: GPU 1 ({uuid_of(1)}) is lost"),
        ("gone", 1, "kill -9 $$", f"killed by SIGKILL: GPU 1 ({uuid_of(1)}) is lost"),
        ("reset", 1, "exit 1", f"exit code 1: GPU 1 ({uuid_of(1)}) needs a reset"),
        ("gone", 2, "exit 1", ""),
        ("shared", 1, "exit 1", ""),
        ("crashes", 1, "exit 1", ""),
    ],
)
def test_only_a_failure_on_a_lost_gpu_is_a_gpu_error(tmp_path, gpus, state, position, ending, message):
    script = f"sed -i 2s/ok/{state}/ {shlex.quote(gpus.env['STAND_IN_GPUS'])}; {ending}"

    async def run() -> None:
        async with opened(LocalWorld(tmp_path)) as watched:
            await watched.runtime.inventory()
            await watched.launch(on_gpu(A, position, script))
            exited = (await watched.exits(A))[0]
            assert (exited.kind, exited.message) == ("gpu-error" if message else "", message)
            if state in FAULTS:
                assert last_node(watched).lost_gpus == (1,)

    asyncio.run(run())


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("state", ["ok", "shared", "lost", "gone", "reset"])
def test_the_doctor_agrees_with_the_daemon(tmp_path, gpus, state):
    gpus.set_states(f"ok {state} ok ok")

    async def run() -> Node:
        async with opened(LocalWorld(tmp_path)) as watched:
            return (await watched.runtime.inventory())[0]

    node = asyncio.run(run())
    finding = doctors_finding(tmp_path)
    usable_count = node.gpu_count - len(node.lost_gpus)
    if state in FAULTS:
        assert node.gpu_problem.startswith("GPU 1 ") and node.gpu_problem.endswith(FAULTS[state])
        assert (usable_count, finding.verdict, finding.detail) == (3, "warn", f"3 GPUs; {node.gpu_problem}")
    else:
        assert (usable_count, finding.verdict, finding.detail, node.gpu_problem) == (4, "ok", "4 GPUs", "")


def test_only_gpu_tasks_wait_for_a_hanging_nvidia_smi(tmp_path, gpus, monkeypatch):
    gpus.set_states("ok hangs ok ok")
    monkeypatch.setattr(hardware, "WAIT_S", 0.1)
    monkeypatch.setattr(doctor, "NVIDIA_SECONDS", 0.1)
    finding = doctors_finding(tmp_path)
    assert finding.verdict == "warn" and finding.detail.startswith("nvidia-smi has not answered")
    with pytest.raises(Unavailable, match="NVML has not answered"):
        Driver(0.1).survey()

    async def run() -> None:
        async with opened(LocalWorld(tmp_path)) as watched:
            (node,) = await watched.runtime.inventory()
            assert not node.gpu_count and node.gpu_problem.startswith("nvidia-smi has not answered")
            await watched.launch(launch_of(A, script="true"))
            await watched.exits(A)
            with pytest.raises(Unavailable):
                await watched.runtime.launch(on_gpu(attempt_of("gpu"), 0, "true"), dict)
            gpus.set_states("ok ok ok ok")
            await watched.until(lambda reports: any(isinstance(each, InventoryReported) for each in reports))
            assert (last_node(watched).gpu_count, last_node(watched).gpu_problem) == (4, "")

    asyncio.run(run())


@pytest.mark.parametrize(
    ("duration_s", "gap_s", "readings_count", "waits_count"),
    [(1, 0.1, 0, 0), (1, 1, 4, 0), (1, 60, 12, 12), (0.05, 1, 12, 12), (100, 60, 12, 0)],
)
def test_launches_reuse_a_recent_reading(monkeypatch, duration_s, gap_s, readings_count, waits_count):
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(gpu_watcher, "time", clock)
    watcher = gpu_watcher.GpuWatcher(SimpleNamespace(has_listed_gpus=True), lambda: None)
    readings = []
    waits = []

    async def measure() -> None:
        readings.append(clock.now_s)
        clock.now_s += duration_s

    async def run() -> None:
        await watcher.refresh()
        readings.clear()
        for _ in range(12):
            clock.now_s += gap_s
            before_s = clock.now_s
            await watcher.refresh_if_stale()
            waits.append(clock.now_s > before_s)
            await asyncio.sleep(0)
        await watcher.close()

    monkeypatch.setattr(watcher, "_measure", measure)
    asyncio.run(run())
    assert (len(readings), sum(waits)) == (readings_count, waits_count)


def test_only_gpu_tasks_wait_for_cudas_order_which_is_read_once(tmp_path, gpus, monkeypatch):
    may_answer = threading.Event()
    calls = []
    world = LocalWorld(tmp_path)
    launch = on_gpu(attempt_of("gpu"), 2, "echo $CUDA_VISIBLE_DEVICES")

    def slow_order(driver):
        calls.append(driver)
        may_answer.wait(60)
        return [uuid_of(number) for number in range(4)]

    async def run() -> None:
        async with opened(world) as watched:
            await watched.runtime.inventory()
            monkeypatch.setattr(hardware, "WAIT_S", 0.01)
            with pytest.raises(Unavailable, match="CUDA has not listed"):
                await watched.runtime.launch(launch, dict)
            await watched.launch(launch_of(A, script="true"))
            await watched.exits(A)
            monkeypatch.setattr(hardware, "WAIT_S", 60)
            may_answer.set()
            await watched.launch(launch)
            await watched.exits(launch.attempt)
            assert (log_of(world, launch.attempt), len(calls)) == (b"2\n", 1)

    monkeypatch.setattr(Driver, "cuda_order", slow_order)
    asyncio.run(run())


@pytest.mark.parametrize(
    ("first", "second", "default_order", "has_numbers"),
    [
        ("H100, 81559, 0, 0:1, Disabled", "H100, 81559, 1, 0:2, Disabled", "ab", True),
        ("H100, 81559, 0, 0:1, Disabled", "H100, 81559, 1, 0:2, Disabled", "ba", False),
        ("H100, 81559, 0, 0:1, Disabled", "H100, 81559, 1, 0:2, Disabled", "b", False),
        ("H100, 81559, 0, 0:1, Disabled", "H100, 81559, 1, 0:2, Disabled", None, True),
        ("H100, 81559, 0, 0:1, Disabled", "T400, 2048, 1, 0:2, [N/A]", "ab", True),
        ("H100, 81559, 0, 0:1, Disabled", "T400, 2048, 1, 0:2, [N/A]", None, False),
        ("P40, 24576, 0, 0:1, [N/A]", "RTX 4080, 16376, 1, 0:2, [N/A]", "ba", False),
        ("H100, 81559, 0, 0:1, Enabled", "H100, 81559, 1, 0:2, Disabled", "ab", False),
        ("H100, 81559, 0, 0:1, Disabled", "H100, 81559, 2, 0:3, Disabled", "ab", False),
        ("H100, 81559, 0, 0:2, Disabled", "H100, 81559, 1, 0:1, Disabled", "ab", False),
    ],
)
def test_which_machines_give_numbers(tmp_path, machine, first, second, default_order, has_numbers):
    machine([f"{first}, GPU-a", f"{second}, GPU-b"], None, "PCI_BUS_ID")
    driver = SimpleNamespace(cuda_order=lambda: default_order and [f"GPU-{name}" for name in default_order])
    assert check_cuda_order(this_machine(tmp_path)[1], driver).has_numbers == has_numbers


def test_tasks_keep_uuids_if_cuda_fails(tmp_path, gpus, caplog):
    _, devices = this_machine(tmp_path)
    gpus.set_states("lost lost lost lost")
    assert not check_cuda_order(devices, Driver()).has_numbers
    assert "cuInit returned error 100" in caplog.text


def test_a_container_with_a_subset_and_a_client_of_mps_keep_uuids():
    launch = replace(launch_of(A, script="true"), image="train.sif")
    assert not may_renumber(launch, {"NVIDIA_VISIBLE_DEVICES": "all"})
    assert may_renumber(launch, {"NVIDIA_VISIBLE_DEVICES": "2,3"})
    assert may_renumber(launch, {"CUDA_MPS_PIPE_DIRECTORY": "/run/mps"})


def test_the_slices_of_a_lost_gpu_are_lost(tmp_path, machine):
    machine(["H100, 81559, 0, , Enabled, GPU-a", "H100, 81559, 1, , Enabled, GPU-b"], None)
    health = GpuHealth()
    health.update(this_machine(tmp_path)[1], [GpuStatus(fault="is lost"), GpuStatus("GPU-b", is_cut=True)])
    assert set(health.faults) == {"GPU-a", "MIG-a0", "MIG-a1"}


def test_a_slurm_worker_keeps_slurms_entries_and_refuses_only_its_own_faulty_gpu(tmp_path, gpus, monkeypatch):
    def devices_for(entries):
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", entries)
        return describe_node(Node("n", gpu_count=1), str(tmp_path))[1]

    assert devices_for("2,3").has_numbers
    assert not devices_for(uuid_of(2)).has_numbers
    gpus.set_default_order(is_reversed=True)
    assert not devices_for("2,3").has_numbers
    gpus.set_states("ok reset ok ok")
    assert devices_for("2").gpus == (uuid_of(2),)
    with pytest.raises(PluginError, match=r"GPU 1 .* needs a reset"):
        devices_for("1")
