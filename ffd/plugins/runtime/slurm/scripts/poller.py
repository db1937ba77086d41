"""Follow all submitted jobs with one call of squeue, and cancel those whose tasks were stopped.

Each poll updates the jobs' `History`. If a job has left the queue with an unknown result, the poll also asks sacct. A
command that fails says nothing about a job, so it is simply repeated at the next poll.

Slurm keeps a cancelled job COMPLETING while it cannot kill one of its processes, and gives that node to nobody else.
The attempt then ends without the job, `PATIENCE_S` after Slurm's own grace period (KillWait).
"""

import asyncio
import logging
import math
import os
import re
import time
from contextlib import suppress
from dataclasses import dataclass, field

from ffd.plugins.runtime.slurm import commands
from ffd.plugins.runtime.slurm.commands import MissingCommand, SlurmError
from ffd.plugins.runtime.slurm.scripts import status
from ffd.plugins.runtime.slurm.scripts.history import History
from ffd.plugins.runtime.stuck import PATIENCE_S

FIRST_POLL_S = 2.0  # after a submission or a stop; the interval then doubles up to `slurm.poll_ms`
ACCOUNTING_POLLS_COUNT = 20  # how long the accounting database may lag behind the controller
DEFAULT_KILL_WAIT_S = 30
_NO_ACCOUNTING = "accounting storage is disabled"  # from sacct

_log = logging.getLogger(__name__)


@dataclass(eq=False)
class Followed:
    """A job that the poller keeps up to date.

    Attributes:
        stop: An event that the caller sets to have the job cancelled.
        polled: An event that the poller sets after each poll.
        misses_count: The number of polls in a row at which neither squeue nor sacct had the job's state.
        completing_since_s: The monotonic time since which the cancelled job has only been completing.
    """

    history: History
    stop: asyncio.Event
    polled: asyncio.Event = field(default_factory=asyncio.Event)
    misses_count: int = 0
    completing_since_s: float = math.inf


class Poller:
    """Periodically updates the state of the submitted jobs from Slurm. `problem` is the latest poll's error, or ""."""

    def __init__(self, poll_s: float) -> None:
        self.problem = ""
        self._max_interval_s = poll_s
        self._interval_s = poll_s
        self._poll_at_s = math.inf
        self._jobs: list[Followed] = []
        self._wakeup = asyncio.Event()

    def follow(self, job: Followed) -> None:
        """Include a job in every poll until its result is known or can no longer be found.

        If another job has the same ID, Slurm has reused the ID, so mark the older job's result as lost.
        """
        for other in self._jobs:
            if (other.history.id, other.history.cluster) == (job.history.id, job.history.cluster):
                earlier = min(other.history, job.history, key=lambda history: history.submitted_s)
                earlier.lost = "Slurm has given its ID to another job"
        self._jobs.append(job)
        self.poll_soon()

    def poll_soon(self) -> None:
        self._interval_s = min(FIRST_POLL_S, self._max_interval_s)
        self._poll_at_s = min(self._poll_at_s, time.monotonic() + self._interval_s)
        self._wakeup.set()

    async def run(self) -> None:
        while True:
            while (left_s := self._poll_at_s - time.monotonic()) > 0:
                self._wakeup.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(left_s, self._max_interval_s)):
                        await self._wakeup.wait()
            self._poll_at_s = math.inf
            self._interval_s = min(2 * self._interval_s, self._max_interval_s)
            await self._poll()
            self._poll_at_s = min(self._poll_at_s, time.monotonic() + self._interval_s)

    async def _poll(self) -> None:
        self._jobs = [job for job in self._jobs if not job.history.is_decided]
        problem = ""
        for cluster in {job.history.cluster for job in self._jobs}:
            jobs = [job for job in self._jobs if job.history.cluster == cluster]
            try:
                await self._poll_cluster(cluster, jobs)
            except SlurmError as error:
                problem = str(error)
            for job in jobs:
                job.polled.set()
        if problem and problem != self.problem:
            _log.warning("%s", problem)
        self.problem = problem

    async def _poll_cluster(self, cluster: str, jobs: list[Followed]) -> None:
        """Update `jobs` from squeue, and cancel the jobs whose tasks were stopped.

        All `jobs` were submitted before this call, so a job that squeue omits has left the queue. If its result is
        still unknown, ask sacct.
        """
        rows = await status.queued_rows(cluster)
        cancelled, missing = [], []
        for job in jobs:
            history = job.history
            if history.lost:
                continue
            history.add_queued(rows.get(history.id, []), time.time())
            if history.is_queued:
                job.misses_count = 0
                if job.stop.is_set():
                    cancelled.append(job)  # The listing has just shown that the ID is still this job's.
            elif job.stop.is_set():
                history.lost = "it was cancelled"
            elif not history.is_complete:
                missing.append(job)
        if cancelled:
            await _cancel(cluster, cancelled, rows)
        if missing:
            await _ask_accounting(cluster, missing)


async def _cancel(cluster: str, jobs: list[Followed], rows: dict[str, list[status.Row]]) -> None:
    """Cancel jobs. Include those that are completing, because Slurm may be about to requeue them."""
    active, completing = [], []
    for job in jobs:
        if all(row.has_ended or row.state == "COMPLETING" for row in rows[job.history.id]):
            job.completing_since_s = min(job.completing_since_s, time.monotonic())
            completing.append(job)
        else:
            job.completing_since_s = math.inf
            active.append(job)
    options = (f"--user={os.getuid()}", *status.cluster_option(cluster))
    if active:
        await commands.run("scancel", *options, *(job.history.id for job in active))
    if completing:
        try:
            await commands.run("scancel", *options, *(job.history.id for job in completing))
        except SlurmError as error:  # scancel refuses a job that has already been cancelled.
            if error.is_temporary:
                raise
        await _give_up_stuck(cluster, completing)


async def _give_up_stuck(cluster: str, completing: list[Followed]) -> None:
    """Stop following the cancelled jobs that Slurm has failed to kill."""
    now_s = time.monotonic()
    late = [job for job in completing if now_s - job.completing_since_s >= PATIENCE_S]
    if not late:
        return
    config = await commands.run("scontrol", *status.cluster_option(cluster), "show", "config")
    match = re.search(r"(?m)^KillWait += (\d+)", config)
    kill_wait_s = int(match[1]) if match else DEFAULT_KILL_WAIT_S
    for job in late:
        if now_s - job.completing_since_s >= kill_wait_s + PATIENCE_S:
            job.history.lost = "it was cancelled, but Slurm cannot kill it"
            _log.warning("Slurm job %s is still completing, so its attempt ends without it", job.history.id)


async def _ask_accounting(cluster: str, jobs: list[Followed]) -> None:
    problem, has_accounting = "sacct has no record of its end", True
    try:
        rows = await status.accounted_rows(cluster, [job.history.id for job in jobs])
    except SlurmError as error:
        if error.is_temporary:
            raise
        rows = {}
        problem = str(error)
        has_accounting = not isinstance(error, MissingCommand) and _NO_ACCOUNTING not in problem
    for job in jobs:
        job.history.add_accounted(rows.get(job.history.id, []))
        job.misses_count += 1
        if job.misses_count >= ACCOUNTING_POLLS_COUNT or not has_accounting:
            job.history.lost = f"the controller has forgotten it, and {problem}"
