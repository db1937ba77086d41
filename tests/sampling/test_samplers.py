"""Test how GPUs, control groups and processes are measured, and how samples are merged and handed to the sidecar."""

import os
import random
import select
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import closing
from itertools import count, islice
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from support.sampling.nvml_stand_in import set_devices

from ffd.core.model import AttemptId
from ffd.plugins.interfaces import use_samples
from ffd.plugins.interfaces.use_samples import GpuUse, UseSample
from ffd.plugins.runtime.local.host import process_use
from ffd.plugins.runtime.local.host.process_use import Process, ProcessMeter, ProcessScanner
from ffd.plugins.runtime.local.host.use_sampler import Target, UseSampler
from ffd.runner.sampling import container, gpus, handover, merging, nvml
from ffd.runner.sampling.gpus import GpuMonitor

pytestmark = pytest.mark.process

MIB = 1 << 20
TOTAL = {"total_memory_bytes": 81920 * MIB}


def collect_until(monitor: GpuMonitor, is_done: Callable[[Any], Any] = bool) -> dict[str, Any]:
    while not is_done(found := monitor.collect()):
        if monitor._process is not None:
            assert select.select([monitor._process.stdout], [], [], 60)[0]
    return found


def test_each_kind_of_device_gives_what_the_driver_knows_and_nothing_else(driver: dict[str, str]) -> None:
    set_devices(
        driver,
        "GPU-cut -1 -1 -1 0 ok",
        "MIG-a 0 -1 -1 100 ok",
        "GPU-busy -1 90 -1 1000 ok",
        "GPU-idle -1 0 0 0 ok",
        "GPU-bursts -1 0 80 1 ok",
        "GPU-old -1 5 -1 100 old",
        "GPU-integrated -1 5 -1 0 shared",
        "GPU-video -1 0 0 0 decodes",
        "GPU-lost -1 50 50 1 lost",
        "GPU-foreign -1 50 50 1 hidden",
    )
    with closing(GpuMonitor()) as monitor:
        assert collect_until(monitor)["GPU-idle"]["peak_percent"] == 0  # not the 99% from before the first call
        assert collect_until(monitor) == {
            "MIG-a": {"memory_bytes": 100 * MIB, **TOTAL},
            "GPU-busy": {"percent": 90, "peak_percent": 90, "memory_bytes": 1000 * MIB, **TOTAL},
            "GPU-idle": {"percent": 0, "peak_percent": 0, "memory_bytes": 0, **TOTAL},
            "GPU-bursts": {"percent": 40, "peak_percent": 80, "memory_bytes": MIB, **TOTAL},
            "GPU-old": {"percent": 5, "peak_percent": 5, "memory_bytes": 612 * MIB, **TOTAL},
            "GPU-integrated": {"percent": 5, "peak_percent": 5},
            "GPU-video": {"percent": 0, "peak_percent": 70, "memory_bytes": 512 * MIB, **TOTAL},
            "GPU-lost": {},
        }


def test_a_driver_that_hangs_or_crashes_gives_no_values_until_it_recovers(
    driver: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gpus, "RESTART_S", 0)
    set_devices(driver, "GPU-a -1 10 -1 1 hangs")
    with closing(GpuMonitor(["GPU-a", "GPU-gone"])) as monitor:
        monitor.collect()
        first = monitor._process
        assert first is not None and [monitor.collect(), monitor.collect()] == [{}, {}] and monitor._process is first
        set_devices(driver, "GPU-a -1 10 -1 1 ok")
        assert collect_until(monitor)["GPU-gone"] == {}
        set_devices(driver, "GPU-a -1 10 -1 1 crashes")
        assert first.wait(60) == 139
        set_devices(driver, "GPU-a -1 20 -1 1 ok")
        collect_until(monitor, lambda found: found and found["GPU-a"]["percent"] == 20)


@pytest.mark.parametrize(
    ("gpu_count", "visible", "percents"),
    [("2", "void", [10, 20]), ("1", "GPU-b", [20]), ("1", "all", [None]), ("3", "", [None] * 3)],
)
def test_a_pod_reports_only_devices_that_are_surely_its_own(
    gpu_count: str, visible: str, percents: list[int | None], driver: dict[str, str]
) -> None:
    set_devices(driver, "GPU-a -1 10 -1 1 ok", "GPU-b -1 20 -1 1 ok")
    with closing(container.AllocatedGpus({"FFD_GPU_COUNT": gpu_count, "NVIDIA_VISIBLE_DEVICES": visible})) as allocated:
        collect_until(allocated._monitor)
        assert allocated._monitor._process and select.select([allocated._monitor._process.stdout], [], [], 60)[0]
        assert [gpu.get("percent") for gpu in allocated.collect()] == percents


V2 = {"cpu.stat": "usage_usec 7\nuser_usec 1", "memory.current": "900", "memory.stat": "anon 5\ninactive_file 100"}
V1 = {
    "cpu,cpuacct/cpuacct.usage": "7000",
    "memory/memory.usage_in_bytes": "900",
    "memory/memory.stat": "inactive_file 1\ntotal_inactive_file 100",
}
V1_GROUPS = "5:memory:/kubepods/a\n4:cpu,cpuacct:/kubepods/a\n0::/"


@pytest.mark.parametrize(
    ("membership", "files", "expected"),
    [
        ("0::/", {**V2, "cgroup.type": "domain"}, (7, 800)),
        ("0::/pod/a", {f"pod/a/{name}": text for name, text in {**V2, "cgroup.type": ""}.items()}, (7, 800)),
        (V1_GROUPS, V1, (7, 800)),
        ("0::/", V2, (None, None)),  # the whole machine
        (V1_GROUPS, {**V1, "memory/release_agent": "", "cpu,cpuacct/release_agent": ""}, (None, None)),
        ("0::/", {"cgroup.type": "", "cpu.stat": "usage_usec", "memory.current": "x"}, (None, None)),
        ("nonsense", {}, (None, None)),
    ],
)
def test_a_container_reads_its_own_cgroup(
    membership: str, files: dict[str, str], expected: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, text in {**files, "membership": membership}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    for name, value in {"ROOT": tmp_path, "MEMBERSHIP": tmp_path / "membership", "INTERVAL_S": 0}.items():
        monkeypatch.setattr(container, name, value)
    assert (container.Cgroup().cpu_us(), container.Cgroup().memory_bytes()) == expected
    sample = msgspec.convert(next(container.samples({}, threading.Event())), UseSample)
    assert (sample.cpu_millis, sample.memory_bytes, sample.gpus) == (expected[0] and 0, expected[1], ())


def test_merging_weights_by_time_and_never_turns_a_missing_value_into_a_number() -> None:
    first = {"covered_ms": 1000, "cpu_millis": 4000, "memory_bytes": 9, "gpus": [{"percent": 100}, {"percent": 0}]}
    second = {"covered_ms": 3000, "cpu_millis": 0, "memory_bytes": None, "gpus": [{"percent": 0}, {}]}
    merged = {"covered_ms": 4000, "cpu_millis": 1000, "memory_bytes": 9, "gpus": [{"percent": 25}, {}]}
    assert merging.merge([first, second]) == merged


@pytest.mark.safety
@pytest.mark.parametrize("seed", range(5))
def test_the_sidecar_sends_each_sample_at_most_once_and_in_a_valid_form(seed: int, tmp_path: Path) -> None:
    assert merging.MAX_COVERED_MS == use_samples.MAX_COVERED_MS
    rng, reader = random.Random(seed), handover.SampleReader(str(tmp_path))

    def samples() -> Any:
        nonlocal reader
        unsent: list[int] = []
        while True:
            unsent.append(rng.choice([5_000] * 9 + [60_000]))
            yield {"covered_ms": unsent[-1], "cpu_millis": rng.randrange(9), "gpus": [{"percent": 100}]}
            if rng.random() < 0.02:  # the sidecar restarts
                reader, unsent = handover.SampleReader(str(tmp_path)), []
            elif rng.random() < 0.1:
                sent, unsent = msgspec.convert(reader.take(), UseSample), unsent[-merging.KEPT_COUNT :]
                sums = [sum(unsent[start:]) for start in range(len(unsent))]
                assert sent.covered_ms == max(each for each in sums if each <= merging.MAX_COVERED_MS)
                assert reader.take() is None
                unsent = []

    handover.publish(str(tmp_path), islice(samples(), 100))


@pytest.mark.parametrize("content", ["", "7", "[1, 2]", "[1, []]", "[1, [{}]]", '[1, [{"covered_ms": 0, "gpus": []}]]'])
def test_a_damaged_file_does_not_stop_the_sidecar(content: str, tmp_path: Path) -> None:
    reader = handover.SampleReader(str(tmp_path))
    (tmp_path / handover.NAME).write_text(content)
    assert reader.take() is None


def test_cpu_time_follows_processes_that_start_and_exit() -> None:
    meter, tick_ms = ProcessMeter(), 1000 // os.sysconf("SC_CLK_TCK")
    main, child, orphan = Process(1, 10, 100, 1), Process(10, 10, 50, 1), Process(1, 10, 500, 1)
    assert meter.cpu_ms({10: main, 12: orphan}) is None
    assert meter.cpu_ms({10: main, 11: child, 12: orphan}) == 50 * tick_ms
    assert meter.cpu_ms({10: main._replace(cpu_ticks=157)}) == 7 * tick_ms  # it waited for the child, not the orphan
    assert meter.cpu_ms({10: main}) is None and meter.cpu_ms({}) is None and meter.memory_bytes({}) is None


def test_a_slow_driver_is_still_read_within_each_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    waits_s: list[float] = []

    def wait(*arguments: Any) -> list[bool]:
        waits_s.append(arguments[-1])
        return [len(waits_s) > 20]

    monkeypatch.setattr(nvml, "Nvml", lambda: SimpleNamespace(find=lambda uuid: None))
    monkeypatch.setattr(nvml, "select", SimpleNamespace(select=wait))
    monkeypatch.setattr(nvml, "time", SimpleNamespace(process_time=count(step=0.05).__next__))
    nvml.main(["GPU-a"])
    assert 2 * nvml.INTERVAL_S < max(waits_s) < container.INTERVAL_S - 1


def test_a_large_replica_that_forks_is_not_counted_once_for_each_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: now_s, thread_time=count(step=0.25).__next__)
    monkeypatch.setattr(process_use, "time", clock)
    monkeypatch.setattr(process_use, "_unshared_part", lambda pid: 1 / processes_count)
    meter, pages_count, found = ProcessMeter(), (1 << 30) // os.sysconf("SC_PAGE_SIZE"), []
    for now_s, processes_count in [(0, 1), (5, 2), (10, 2), (15, 8), (60, 8), (65, 8), (70, 4), (75, 1)]:  # noqa: B007
        found.append(meter.memory_bytes(dict.fromkeys(range(processes_count), Process(1, 1, 0, pages_count))))
    assert [size and size >> 30 for size in found] == [1, 1, 1, None, 1, 1, None, 1]


@pytest.mark.skipif(not os.path.exists("/proc/self/environ"), reason="needs Linux's /proc")
@pytest.mark.parametrize(
    ("started_with", "percents"),
    [("GPU-b,GPU-c", [0, 90]), ("GPU-b,GPU-c,GPU-d", [None] * 2), ("GPU-a,GPU-b,GPU-c", [1, 0]), ("0", [1, 0])],
)
def test_a_replica_keeps_its_gpus_when_a_new_daemon_numbers_them_differently(started_with: str, percents: Any) -> None:
    readings = {"GPU-a": GpuUse(percent=1), "GPU-b": GpuUse(percent=0), "GPU-c": GpuUse(percent=90)}
    env = {"CUDA_VISIBLE_DEVICES": started_with}
    with subprocess.Popen(
        ["/bin/sh", "-c", "echo; read x"], env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None and process.stdout.readline()
        sampler, targets = UseSampler(), [Target((AttemptId(1, "t", 0, 1), 0), process.pid, "m", ["GPU-a", "GPU-b"])]
        sampler.sample(targets, readings)
        ((_, _, sample),) = sampler.sample(targets, readings)
    assert [gpu.percent for gpu in sample.gpus] == percents


WORKERS = """
import os, sys
data = b"x" * (64 << 20)
for _ in range(3):
    if not os.fork():
        os.setsid()
        os.write(1, b"%d\\n" % os.getpid())
        os._exit(len(sys.stdin.read()))
sys.stdin.read()
for _ in range(3):
    os.wait()
"""


@pytest.mark.skipif(not os.path.exists("/proc/self/smaps_rollup"), reason="needs Linux's /proc")
def test_workers_in_other_sessions_count_and_their_shared_memory_counts_once() -> None:
    scanner = ProcessScanner()
    with subprocess.Popen([sys.executable, "-S", "-c", WORKERS], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as main:
        assert main.stdout is not None
        pids = {main.pid, *(int(main.stdout.readline()) for _ in range(3))}
        assert scanner.scan({}) == {}  # the daemon has not heard of the start yet
        for _ in range(3):
            (group,) = scanner.scan({main.pid: "mark"}).values()
            assert group.keys() == pids
        assert 64 * MIB < (ProcessMeter().memory_bytes(group) or 0) < 100 * MIB
    assert ProcessMeter().memory_bytes(group) is None  # They exited after the scan.
