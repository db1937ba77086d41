"""Stand-ins for the programs of the workload's tasks.

Most only wait and leave an output. A training task calls the daemon through the SDK instead: it reads its
inputs, meets its gang at a barrier, reports points, saves checkpoints, resumes from them and sets its output.
"""

import asyncio
import random

from bench.full_cluster.runtime import Start
from bench.full_cluster.workload import SECRET_VALUE
from bench.stand_in import StandIn
from ffd.core.model import AttemptId

FLAKY_SHARE = 0.03  # of first attempts, which fail halfway
STEPS_COUNT = 4  # a training task reports each step, and saves a checkpoint after every second one


def value_of(attempt: AttemptId) -> str:
    """Return the output of an attempt, which no other attempt has."""
    return f"<{attempt.workflow} {attempt.task} {attempt.item} {attempt.attempt}>"


class Programs:
    """The programs of all replicas. A program raises an exception if the daemon gives it wrong data.

    Args:
        unit_s: The mean duration of a task with `UNITS=1`.
        uses_sdk: If false, training tasks behave like the others.

    Attributes:
        released: Tasks do not begin their work until this is set.
        upstream: The name and the outputs of the task that each attempt read from.
        processes_count: How many processes used the SDK.
        resumes_count: How many attempts resumed from a checkpoint.
    """

    def __init__(self, unit_s: float, *, uses_sdk: bool) -> None:
        self.released = asyncio.Event()
        self.upstream: dict[AttemptId, tuple[str, str]] = {}
        self.processes_count = self.resumes_count = 0
        self._unit_s = unit_s
        self._uses_sdk = uses_sdk
        self._saved_steps: dict[int, int] = {}  # by workflow, as acknowledged by the daemon

    async def run(self, order: Start, rank: int) -> tuple[int, dict[str, str]]:
        attempt, env = order.attempt, order.env
        rng = random.Random(value_of(attempt))
        duration_s = float(env["UNITS"]) * self._unit_s * rng.uniform(0.5, 1.5)
        fails = env.get("IS_BROKEN") == "true" or (attempt.attempt == 1 and rng.random() < FLAKY_SHARE)
        if "READS" in env:
            self.upstream[attempt] = env["READS"], env["UPSTREAM"]
        await self.released.wait()
        if self._uses_sdk and "USES_SDK" in env:
            process = StandIn(env["FFD_ADDRESS"], env["FFD_TOKEN"], rank, grpc=rng.random() < 0.5)
            self.processes_count += 1
            try:
                return await self._train(process, order, rank, duration_s, fails), {}
            finally:
                await process.close(flush=False)
        await asyncio.sleep(duration_s / (1 + fails))
        value = f"dataset {env['DATASET']}" if "DATASET" in env else value_of(attempt)
        return int(fails), {"value": value} if rank == 0 and not fails else {}

    async def _train(self, process: StandIn, order: Start, rank: int, duration_s: float, fails: bool) -> int:
        attempt = order.attempt
        saved_step = self._saved_steps.get(attempt.workflow, 0)
        inputs = await process.inputs()
        first = (await process.load_checkpoint() or {}).get("step", 0)
        assert rank or first >= saved_step, f"resumed from step {first}, although step {saved_step} was saved"
        assert inputs.outputs["prepare"]["value"] == f"dataset {inputs.params['dataset']}", "got another dataset"
        assert order.env["TRACKER_TOKEN"] == SECRET_VALUE, "got another secret"
        self.resumes_count += bool(first) and rank == 0
        if order.replicas_count > 1:
            await process.barrier("start")
        for step in range(first + 1, STEPS_COUNT + 1):
            process.progress(step, STEPS_COUNT, loss=1 / step)
            await asyncio.sleep(duration_s / STEPS_COUNT)
            if rank == 0 and step % 2 == 0:
                if await process.save_checkpoint({"step": step}):
                    self._saved_steps[attempt.workflow] = step
                if fails:
                    return 1
        if rank == 0:
            await process.set_output("value", value_of(attempt))
        await process.close()
        return 0
