"""Make up the progress reports, and the GPU, CPU and memory use, of the running tasks in `ffd demo`."""

import math
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

import anyio

from ffd.api.engine import Engine
from ffd.cli.demo.cluster import Runtime
from ffd.cli.demo.curves import DemoSeries
from ffd.cli.demo.logs import AttemptLog, Logs
from ffd.core.model import AttemptId
from ffd.errors import FfdError
from ffd.plugins.interfaces.use_samples import GpuUse, ReplicaSample, UseSample
from ffd.plugins.runtime.virtual.runtime import VirtualCluster

PROGRESS_INTERVAL_S = 2
SAMPLE_INTERVAL_S = 10
IDLE_STRIDE = 23  # One in this many workflows leaves its GPUs almost idle.
GIB = 1 << 30


async def report_progress(engine: Engine, logs: Logs, series: DemoSeries) -> None:
    """Report the last point of each running task's curve, until cancelled."""
    while True:
        for attempt, _ in logs.running():
            if point := series.last_point(attempt):
                step, loss = point
                with suppress(FfdError):  # The attempt has just ended.
                    await engine.progress(attempt, 0, {"step": step, "loss": "NaN" if math.isnan(loss) else loss})
        await anyio.sleep(PROGRESS_INTERVAL_S)


class MeasuredRuntime(Runtime):
    """The demo's runtime, which also delivers a sample for each running replica at regular intervals."""

    def __init__(self, cluster: VirtualCluster, start_ms: float, logs: Logs) -> None:
        super().__init__(cluster, start_ms)
        self._demo_logs = logs

    async def watch_use(self) -> AsyncIterator[Sequence[ReplicaSample]]:
        while True:
            samples = ((attempt, log.replicas, _sample(attempt, log)) for attempt, log in self._demo_logs.running())
            yield [(attempt, rank, sample) for attempt, replicas, sample in samples for rank in range(replicas)]
            await anyio.sleep(SAMPLE_INTERVAL_S)


def _sample(attempt: AttemptId, log: AttemptLog) -> UseSample:
    level = attempt.workflow * 37 % 20  # an arbitrary number from 0 to 19 that is constant for a workflow
    if attempt.workflow % IDLE_STRIDE == 0:
        percent = 2
    elif log.is_training:
        percent = 79 + level
    else:
        percent = 45 + 2 * level
    gpu = GpuUse(
        percent=percent, peak_percent=percent, memory_bytes=(38 + 2 * level) * GIB, total_memory_bytes=80 * GIB
    )
    scale = max(1, log.gpu_count)
    return UseSample(
        covered_ms=SAMPLE_INTERVAL_S * 1_000,
        cpu_millis=scale * (1_500 + 200 * level),
        memory_bytes=scale * (12 + level) * GIB,
        gpus=(gpu,) * log.gpu_count,
    )
