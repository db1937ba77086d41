"""The local runtime withholds its GPUs while CUDA has stopped working, and only then. The drivers are stand-ins."""

import asyncio
import random
import shlex
import shutil
import threading
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from support.conformance.runtime_worlds import A, LocalWorld, launch_of, log_of
from support.gpus.stand_in_machine import uuid_of
from support.gpus.stand_in_runtime import built, gpus, last_node, on_gpu
from support.waiting import eventually_async

from ffd.core.model import Node
from ffd.core.reports import LaunchFailed, ReplicaExited
from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.local.gpus import cuda_watcher, watcher
from ffd.plugins.runtime.local.gpus.cuda_health import CudaHealth
from ffd.plugins.runtime.local.gpus.driver import Driver
from ffd.plugins.runtime.slurm.node_runtime import describe_node
from ffd.testing.conformance.runtime import attempt_of, opened

__all__ = ["built", "gpus"]  # fixtures
pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.anyio,
    pytest.mark.skipif(not shutil.which("cc"), reason="needs cc"),
]
STOPPED = "CUDA has stopped working: cuInit returned error 803, injected fault"


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    monkeypatch.setattr(cuda_watcher, "RETRY_S", 0)
    monkeypatch.setattr(cuda_watcher, "SUCCESSION_S", 0)
    monkeypatch.setattr(cuda_watcher, "INTERVAL_S", 0.3)


async def end_of(watched, launch):
    """Launch a replica, and return the report of its exit or refusal."""

    def ends(reports):
        reports = [each for each in reports if isinstance(each, ReplicaExited | LaunchFailed)]
        return [each for each in reports if each.attempt == launch.attempt]

    await watched.launch(launch)
    await watched.until(ends)
    return ends(watched.reports)[0]


def test_gpus_are_withheld_exactly_after_a_success_and_two_failures(tmp_path):
    rng = random.Random(0)
    answers = []

    def start_cuda(uuids):
        if answers[-1] == "?":
            raise Unavailable("no answer")
        return "error" if answers[-1] == "-" else ""

    for host in map(str, range(50)):
        answers.clear()
        health = CudaHealth(str(tmp_path), host, keeps_problem=True)
        for _ in range(12):
            answers.append(rng.choice("+---?"))
            health.probe(SimpleNamespace(start_cuda=start_cuda), ["GPU-a"])
            health.save()
            _, success, since = "".join(answers).rpartition("+")
            assert bool(health.failure) == bool(success and "--" in since), answers
            assert (health.problem is None) == (since in ("", "-")), answers
            assert CudaHealth(str(tmp_path), host, keeps_problem=True).failure == health.failure


@pytest.mark.safety
async def test_the_gpus_are_withheld_through_a_restart_until_cuda_works(tmp_path, gpus):
    world = LocalWorld(tmp_path)
    async with opened(world) as watched:
        await watched.runtime.inventory()
        failed = await end_of(watched, on_gpu(A, 0, f"echo 803 >{shlex.quote(str(gpus.cuda_file))}; exit 1"))
        assert (failed.kind, failed.message) == ("gpu-error", f"exit code 1: {STOPPED}")
        assert last_node(watched).lost_gpus == (0, 1, 2, 3)

    async with opened(world) as watched:
        (node,) = await watched.runtime.inventory()
        assert [(each.kind, each.evidence) for each in node.problems] == [("cuda-failed", STOPPED)]
        refused = await end_of(watched, on_gpu(attempt_of("refused"), 1, "true"))
        assert (refused.kind, refused.message) == ("evicted", STOPPED)
        forced = await end_of(watched, replace(on_gpu(attempt_of("forced"), 1, "exit 3"), ignores_cuda_failure=True))
        assert (forced.kind, forced.exit_code) == ("", 3)

        watched.reports.clear()
        gpus.set_cuda(error=0)
        await watched.until(bool)
        assert not last_node(watched).problems
        await end_of(watched, on_gpu(attempt_of("after"), 2, "echo $CUDA_VISIBLE_DEVICES"))
        assert log_of(world, attempt_of("after")) == b"2\n"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("fault", "evidence"),
    [
        (lambda gpus: gpus.set_cuda(error=802), "ffd cannot start CUDA: cuInit returned error 802"),
        (lambda gpus: gpus.set_nvml(error=18), "NVML cannot read the GPUs: nvmlInit_v2 returned error 18"),
    ],
    ids=["never-worked", "nvml"],
)
async def test_other_faults_only_warn(tmp_path, gpus, fault, evidence):
    fault(gpus)
    async with opened(LocalWorld(tmp_path)) as watched:
        await watched.runtime.inventory()
        failed = await end_of(watched, on_gpu(A, 0, "exit 3"))
        (node,) = await watched.runtime.inventory()
        assert (failed.kind, failed.exit_code, node.lost_gpus) == ("", 3, ())
        assert [each.kind for each in node.problems] == ["driver-warning"] and node.gpu_problem.startswith(evidence)


@pytest.mark.full
async def test_only_the_failed_task_waits_for_a_slow_driver(tmp_path, gpus, monkeypatch):
    is_asked = threading.Event()
    may_answer = threading.Event()
    survey = Driver.survey

    def slow_survey(driver):
        is_asked.set()
        may_answer.wait(60)
        return survey(driver)

    async with opened(LocalWorld(tmp_path)) as watched:
        await watched.runtime.inventory()
        devices = shlex.quote(gpus.env["STAND_IN_GPUS"])
        await watched.launch(on_gpu(A, 1, f"until grep -q gone {devices}; do sleep 0.05; done; exit 1"))
        monkeypatch.setattr(Driver, "survey", slow_survey)
        monkeypatch.setattr(watcher, "WAIT_S", 0)
        gpus.set_states("ok gone ok ok")
        await eventually_async(is_asked.is_set)
        other = await end_of(watched, launch_of(attempt_of("cpu"), script="true"))
        assert [each for each in watched.reports if isinstance(each, ReplicaExited)] == [other]
        may_answer.set()
        assert (await watched.exits(A))[0].kind == "gpu-error"


async def test_stops_and_tasks_without_gpus_cause_no_probe(tmp_path, gpus, monkeypatch):
    probes = []
    monkeypatch.setattr(Driver, "start_cuda", lambda driver, uuids: probes.append(uuids) or "")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "2")
    async with opened(LocalWorld(tmp_path)) as watched:
        await watched.runtime.inventory()
        await end_of(watched, launch_of(attempt_of("cpu"), script="exit 1"))
        await watched.launch(on_gpu(A, 0, "sleep 600"))
        await watched.runtime.stop(A, 1, 0, "cancelled")
        await watched.exits(A)
        assert probes == [[uuid_of(2)]]


@pytest.mark.parametrize(("gap_s", "waits_count"), [(0.1, 1), (1, 100)])
async def test_a_sweep_waits_for_one_probe(tmp_path, monkeypatch, gap_s, waits_count):
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(cuda_watcher, "time", clock)
    monkeypatch.setattr(cuda_watcher, "SUCCESSION_S", 0.5)
    cuda = cuda_watcher.CudaWatcher(SimpleNamespace(has_listed_gpus=True, cuda=CudaHealth(str(tmp_path))), None, None)
    monkeypatch.setattr(cuda, "_ask", lambda: asyncio.sleep(0, result=2.0))
    waits = []
    for _ in range(100):
        clock.now_s += gap_s
        if probe := cuda.probe_for_launch():
            waits.append(await probe)
            cuda.note_activity()
    await cuda.close()
    assert len(waits) == waits_count


@pytest.mark.safety
def test_slurms_numbers_still_count_a_lost_gpu(tmp_path, gpus, monkeypatch):
    gpus.set_states("gone ok ok ok")
    for number in (1, 2, 3):
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", str(number))
        _, devices = describe_node(Node("n", gpu_count=1), str(tmp_path))
        assert devices.gpus == (uuid_of(number),) and not devices.has_numbers
    for states, entry in (("gone ok", "0"), ("ok gone", "1")):
        gpus.set_states(states)
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", entry)
        with pytest.raises(PluginError, match="finds only 0 of the job's 1 GPUs"):
            describe_node(Node("n", gpu_count=1), str(tmp_path))
