"""Benchmark what measuring the use of GPUs, CPUs and memory costs replicas, short tasks and the daemon.

The GPU driver is the tests' stand-in, so the time that a real driver spends in its calls is missing. The argument is
the number of seconds for which the replicas are sampled.
"""

import asyncio
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path

from bench.daemon import daemon, document, scratch
from bench.table import show, verdict
from ffd.core.model import AttemptId
from ffd.daemon.execution.measured_use import MeasuredUse
from ffd.plugins.interfaces.use_samples import GpuUse, UseSample

sys.path.append(str(Path(__file__).parents[1] / "tests"))

from support.sampling import nvml_stand_in

RELAY = "import sys; sys.path.append(%r); from ffd.runner.sidecar import relay; %s; relay.main(sys.argv[1:])"
WITHOUT_SAMPLING = "relay._sample_use = len"
LOCAL_REPLICAS_COUNT, STARTS_COUNT = 16, 40
SETTLE_S = 11  # until the programs have been imported and the first samples taken


def start_relay(directory: str, prelude: str, command: str, env: dict[str, str]) -> subprocess.Popen[bytes]:
    program = RELAY % (str(Path(__file__).parents[1]), prelude)
    relay = [sys.executable, "-I", "-S", "-c", program, directory, "8000", command]
    return subprocess.Popen(relay, stdin=subprocess.PIPE, env={"PATH": os.defpath, **env})


def children(pid: int) -> list[int]:
    return [int(each) for path in Path(f"/proc/{pid}/task").glob("*/children") for each in path.read_text().split()]


def cpu_s(pids: list[int]) -> float:
    paths = (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in paths) / 1e9


async def percent_of_core(pid: int, duration_s: float) -> float:
    await asyncio.sleep(SETTLE_S)
    pids = [pid, *children(pid)]
    before_s = cpu_s(pids)
    await asyncio.sleep(duration_s)
    return 100 * (cpu_s(pids) - before_s) / duration_s


async def pod_percent(prelude: str, driver: dict[str, str], duration_s: float) -> float:
    with scratch() as directory, start_relay(directory, prelude, "cat", {**driver, "FFD_GPU_COUNT": "8"}) as relay:
        return await percent_of_core(relay.pid, duration_s)


async def local_percent(replicas_count: int, duration_s: float) -> float:
    async with daemon() as server, server.client() as client:
        assert server.process is not None
        script = f"sleep {SETTLE_S + duration_s + 3} | cat | cat | cat"
        tasks = {f"t{number}": {"run": script} for number in range(replicas_count)} or {"t": {"run": "true"}}
        accepted = await client.submit(document("use", tasks))
        percent = await percent_of_core(server.process.pid, duration_s)
        async for _ in client.watch(str(accepted.workflow), token="0.0"):
            pass
        return percent


def short_task_ms() -> list[float]:
    """Return the median time of `true` in the relay with and without sampling, from alternating runs."""
    times_ms: dict[str, list[float]] = {"pass": [], WITHOUT_SAMPLING: []}
    with scratch() as directory:
        for prelude in [*times_ms] * STARTS_COUNT:
            started_s = time.perf_counter()
            start_relay(directory, prelude, "true", {}).communicate()
            times_ms[prelude].append(1000 * (time.perf_counter() - started_s))
    return [statistics.median(each) for each in times_ms.values()]


def record_us() -> float:
    use, attempt, gpu = MeasuredUse(), AttemptId(1, "t", 0, 1), GpuUse(percent=90, memory_bytes=1, total_memory_bytes=2)
    sample, started_s = UseSample(covered_ms=5_000, cpu_millis=1, memory_bytes=1, gpus=(gpu,) * 8), time.process_time()
    for number in range(10_240):
        use.record(attempt, number % 1_024, sample, number)
    return 1e6 * (time.process_time() - started_s) / 10_240


async def run(duration_s: float) -> None:
    with scratch() as directory:
        driver = nvml_stand_in.build(Path(directory))
        nvml_stand_in.set_devices(driver, *(f"GPU-{number} -1 90 80 1000 ok" for number in range(8)))
        pod, bare_pod, local, idle = await asyncio.gather(
            pod_percent("pass", driver, duration_s),
            pod_percent(WITHOUT_SAMPLING, driver, duration_s),
            local_percent(LOCAL_REPLICAS_COUNT, duration_s),
            local_percent(0, duration_s),
        )
    each, (short, bare_short) = (local - idle) / LOCAL_REPLICAS_COUNT, short_task_ms()
    show(
        [
            ("a pod with 8 GPUs, % of a core", f"{pod:.3f}", verdict(pod, 1, less=True)),
            ("  without sampling", f"{bare_pod:.3f}", ""),
            (f"the daemon with {LOCAL_REPLICAS_COUNT} local replicas, % of a core", f"{local:.3f}", ""),
            ("  without replicas", f"{idle:.3f}", ""),
            ("  for each replica of 5 processes", f"{each:.3f}", verdict(each, 1, less=True)),
            ("`true` in the relay, ms", f"{short:.1f}", ""),
            ("  without sampling", f"{bare_short:.1f}", ""),
            ("adding a sample of 8 GPUs to the totals, µs", f"{record_us():.1f}", ""),
        ]
    )


def main(duration_s: str = "30") -> None:
    asyncio.run(run(float(duration_s)))
