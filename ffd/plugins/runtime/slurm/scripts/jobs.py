"""The attempts of `sbatch` tasks, as the Slurm runtime sees them.

Each attempt is one Slurm job, which a `ScriptJob` submits and follows. The core places the attempts on the virtual node
`sbatch`, which has a slot for each job that ffd may have in Slurm's queue. The node appears with a database's first
such task. It then stays, because the core would take the attempts on a missing node for lost.
"""

import logging
import os
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from ffd.core.cluster.batch_pools import SBATCH_POOL
from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Node
from ffd.core.reports import AnyReport
from ffd.plugins.ports import Credentials, Found
from ffd.plugins.runtime.slurm import layout
from ffd.plugins.runtime.slurm.protocol import TaskSettings
from ffd.plugins.runtime.slurm.scripts.job import RECORD, Context, Record, ScriptJob
from ffd.plugins.runtime.slurm.scripts.job_log import Disk
from ffd.plugins.runtime.slurm.scripts.poller import Poller
from ffd.plugins.runtime.slurm.scripts.turns import Turns
from ffd.plugins.runtime.slurm.scripts.wrapper_client import SharedWrapper
from ffd.plugins.runtime.slurm.settings import SlurmSettings

_log = logging.getLogger(__name__)


class ScriptJobs:
    """The attempts of all `sbatch` tasks. Each stays here until the core tells the runtime to forget it.

    Attributes:
        allocations_count: Returns the number of ffd's other jobs, which share `slurm.max_jobs_count`.
    """

    def __init__(
        self,
        settings: SlurmSettings,
        task_settings: TaskSettings,
        disk: Disk,
        report: Callable[[AnyReport], None],
        spawn: Callable[[Coroutine[Any, Any, None]], object],
    ) -> None:
        self.jobs: dict[AttemptId, ScriptJob] = {}
        self.allocations_count: Callable[[], int] = lambda: 0
        self._spawn = spawn
        self._node = replace(SBATCH_POOL.node, slot_count=settings.max_jobs_count)
        self._has_node = False
        self._node_marker = Path()
        poll_s = settings.poll_ms / 1000
        turns = Turns(lambda: self.queued_count() + self.allocations_count(), settings.max_jobs_count, poll_s)
        self._context = Context("", "", task_settings, report, disk, Poller(poll_s), SharedWrapper(), turns, {})

    async def open(self, own_dir: str, store_dir: str) -> None:
        """Load the attempts that an earlier daemon saved, and start polling Slurm.

        A loaded attempt continues when the core repeats its launch or stop request.

        Args:
            own_dir: The directory on the daemon's disk under which the attempts' state is saved.
            store_dir: The directory on the shared file system under which the jobs' files are kept.
        """
        context = self._context
        context.own_dir = f"{own_dir}/scripts"
        context.runs_dir = f"{store_dir}/{layout.RUNS}"
        os.makedirs(context.own_dir, mode=0o700, exist_ok=True)
        for path in sorted(path for path in Path(context.own_dir).iterdir() if path.name.endswith(RECORD)):
            try:
                self._add(msgspec.json.decode(path.read_bytes(), type=Record))
            except msgspec.DecodeError as error:  # sbatch's output still identifies the job.
                _log.warning("ignoring the damaged file %s: %s", path, error)
        self._node_marker = Path(store_dir, layout.SBATCH)
        self._has_node = bool(self.jobs) or await context.disk.run(self._node_marker.exists)
        self._spawn(context.poller.run())

    async def close(self) -> None:
        await self._context.wrapper.close()

    async def add_node(self) -> None:
        if not self._has_node:
            await self._context.disk.run(self._node_marker.touch)
            self._has_node = True

    def nodes(self) -> list[Node]:
        return [self._node] if self._has_node else []

    def _add(self, record: Record) -> ScriptJob:
        job = self.jobs[record.attempt] = ScriptJob(record, self._context)
        self._spawn(job.run())
        return job

    def launch(self, launch: Launch, credentials: Credentials) -> None:
        job = self.jobs.get(launch.attempt) or self._add(Record(launch.attempt))
        job.launch(launch, credentials)

    def forget(self, attempts: Sequence[AttemptId]) -> None:
        for attempt in attempts:
            if attempt in self.jobs and self.jobs[attempt].exited:
                self.jobs[attempt].delete()
                del self.jobs[attempt]

    def live(self) -> list[Found]:
        return [Found(attempt, 0, self._node.name) for attempt, job in self.jobs.items() if not job.exited]

    def queued_count(self) -> int:
        return sum(job.record.history is not None and not job.exited for job in self.jobs.values())

    def obstacles(self, workflow: int) -> dict[AttemptId, str]:
        reasons = {attempt: job.obstacle() for attempt, job in self.jobs.items() if attempt.workflow == workflow}
        return {attempt: reason for attempt, reason in reasons.items() if reason}

    @property
    def problem(self) -> str:
        return self._context.poller.problem
