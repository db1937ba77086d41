"""Remember which jobs Slurm has refused and which have failed, so that ffd does not keep submitting them.

event                                   consequence
the user has too many jobs              nothing is submitted for SITE_LIMIT_S, or until a job ends
a job is too large                      the planner avoids its size for FIRST_PAUSE_S
a worker does not start                 its host is excluded for EXCLUDE_S
sbatch refuses the pool's options       the pool pauses, for twice as long each time
three jobs in a row run nothing         the same
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass

from ffd.core._text import counted, duration_text
from ffd.plugins._runtime.exit_report import read_tail
from ffd.plugins._runtime.slurm import commands, layout, planner
from ffd.plugins._runtime.slurm.job import Job
from ffd.plugins._runtime.slurm.pools import UNKNOWN_BYTES, Pool
from ffd.plugins._runtime.slurm.workers import ended_hosts, on_shared_disk

SITE_LIMIT_S = 60.0  # after the site's limit on jobs was reached, unless one of ffd's jobs ends sooner
MAX_FAILURES_COUNT = 3
FIRST_PAUSE_S, MAX_PAUSE_S = 600.0, 6 * 3_600.0
OUTPUT_BYTES = 8_192
EXCLUDE_S = 3_600.0  # for a host on which a worker has failed to start

_log = logging.getLogger(__name__)


@dataclass
class Health:
    """The recent failures of one pool."""

    failures_count: int = 0
    pauses_count: int = 0
    paused_until_s: float = 0.0
    reason: str = ""
    is_refused: bool = False


class PoolHealth:
    """The health of all pools. `refusals` holds the sizes that the planner must avoid."""

    def __init__(self, pools: Sequence[Pool]) -> None:
        self._pools = {pool.kind: pool for pool in pools}
        self._health = {pool.offer.name: Health() for pool in pools}
        self._refusal = ""  # the latest refusal that did not pause a pool
        self.refusals = planner.Refusals()
        self._refused_until_s = self._at_site_limit_until_s = 0.0
        self._failed_hosts: dict[str, float] = {}  # the time until which each is excluded

    def on_success(self, job: Job) -> None:
        self._health[job.pool_name] = Health()

    def on_job_end(self) -> None:
        self._at_site_limit_until_s = 0.0

    async def on_failure(self, job: Job) -> None:
        """Find out why a needed job has run nothing, and count that against its pool."""
        for host in await on_shared_disk(ended_hosts, job.directory):
            if host not in job.workers or not job.workers[host].ready_at_s:
                self._failed_hosts[host] = time.monotonic() + EXCLUDE_S
        tail = await on_shared_disk(read_tail, f"{job.directory}/{layout.OUTPUT}", OUTPUT_BYTES)
        lines = [line for line in tail.splitlines() if not line.startswith((" ", "Traceback", "srun: cluster conf"))]
        output = "; ".join(dict.fromkeys(lines))[: commands.MAX_MESSAGE_CHARS]
        if all(each.ready_at_s for each in job.workers.values()) and len(job.workers) == job.request.size.nodes_count:
            reason = "the pending tasks did not fit its nodes"
        elif output:
            reason = f"its workers did not start: {output}"
        else:
            jobs_dir = os.path.dirname(job.directory)
            reason = f"it ended without output; it was cancelled, or its node cannot write to {jobs_dir}"
        health = self._health[job.pool_name]
        health.failures_count, health.reason = health.failures_count + 1, f"{job.label()} failed: {reason}"
        _log.warning("%s", health.reason)
        if health.failures_count >= MAX_FAILURES_COUNT:
            self._pause(health)

    def on_refusal(self, job: Job, error: str) -> None:
        """Wait if the user has too many jobs, avoid the size if the job is too large, or else pause the pool."""
        size, reason, now_s = job.request.size, f"{job.label()} was refused: {error}", time.monotonic()
        if is_too_long := commands.TOO_LONG.search(error):
            reason += "; set the pool's max_time_ms to the time limit of your account or QOS"
        if reason != self._refusal:
            _log.warning("%s", reason)
        if commands.JOB_LIMIT.search(error):
            self._at_site_limit_until_s = now_s + SITE_LIMIT_S
            self._refusal, self._refused_until_s = reason, max(self._refused_until_s, now_s + 2 * SITE_LIMIT_S)
        elif commands.TOO_LARGE.search(error) and job.waiting is not None and not is_too_long:
            memory = "" if size.node.memory_bytes == UNKNOWN_BYTES else f" and {size.node.memory_bytes >> 20:,} MiB"
            reason += f"; it asked for {counted(size.node.slot_count, 'CPU')}{memory} on each node"
            self.refusals.add(job.waiting, size, self._pools[size.node.name])
            self._refusal, self._refused_until_s = reason, now_s + FIRST_PAUSE_S
        else:
            health = self._health[job.pool_name]
            health.reason, health.is_refused = reason, True
            self._pause(health)

    def expire_refusals(self) -> None:
        if time.monotonic() > self._refused_until_s:
            self.refusals, self._refusal = planner.Refusals(), ""

    def _pause(self, health: Health) -> None:
        health.paused_until_s = time.monotonic() + min(FIRST_PAUSE_S * 2**health.pauses_count, MAX_PAUSE_S)
        health.pauses_count = min(health.pauses_count + 1, 16)

    def _is_paused(self, name: str) -> bool:
        return self._health[name].paused_until_s > time.monotonic()

    def is_at_site_limit(self) -> bool:
        return time.monotonic() < self._at_site_limit_until_s

    def failed_hosts(self) -> set[str]:
        return {host for host, until_s in self._failed_hosts.items() if until_s > time.monotonic()}

    def usable_pools(self) -> dict[str, Pool]:
        return {kind: pool for kind, pool in self._pools.items() if not self._is_paused(pool.offer.name)}

    def pools(self) -> list[Pool]:
        """Return the pools in order of preference. One that sbatch has refused comes last while it is paused."""
        refused = {name for name, health in self._health.items() if health.is_refused and self._is_paused(name)}
        return sorted(self._pools.values(), key=lambda pool: pool.offer.name in refused)

    def failures(self, *, only_paused: bool) -> list[str]:
        found = []
        for name, health in self._health.items():
            if self._is_paused(name):
                pause = duration_text(int(1000 * min(FIRST_PAUSE_S * 2 ** (health.pauses_count - 1), MAX_PAUSE_S)))
                found.append(f"the pool {name} is paused for {pause} or until a restart, because {health.reason}")
            elif health.failures_count and not only_paused:
                found.append(health.reason)
        return [*found, self._refusal] if self._refusal and not only_paused else found
