"""Build Python environments on the daemon's machine, for `slurm.build_on_login_node`.

The login node is one more pool, which the core uses only for the tasks that resolve and build environments. Its "job"
is an ordinary worker that is started without Slurm, so these tasks have the usual logs, secrets and recovery.
"""

import glob
import re
import subprocess
import threading
from collections.abc import Sequence

from msgspec.structs import replace

from ffd.core.cluster.batch_pools import LOGIN_POOL, POOL_LABEL, USUAL_TIME_MS
from ffd.core.model import BatchPool, Node
from ffd.core.reports import ReplicaExited
from ffd.plugins.runtime.slurm import commands, layout, protocol, sbatch
from ffd.plugins.runtime.slurm.job import Job
from ffd.plugins.runtime.slurm.pools import UNKNOWN_BYTES, Pool

_NODE = Node(LOGIN_POOL, cpu_millis=1000, slot_count=1, memory_bytes=UNKNOWN_BYTES, labels={POOL_LABEL: LOGIN_POOL})
POOL = Pool(BatchPool(LOGIN_POOL, _NODE, 1, USUAL_TIME_MS), (), "", frozenset(), 1, False, 0)
_OFFLINE = re.compile(r"(?is)cannot (resolve|set up) the Python.*(connect|dns error|timed out|failed to fetch)")


def start_worker(job: Job, guard_command: Sequence[str]) -> None:
    """Start the job's worker, which outlives the daemon like any other. This blocks on the shared file system."""
    with open(f"{job.directory}/{layout.OUTPUT}", "ab") as output:
        job.process = subprocess.Popen(
            (*guard_command, *sbatch.guard_arguments(job)),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            cwd="/",
            env=commands.environment(),
            start_new_session=True,
        )
    threading.Thread(target=job.process.wait, daemon=True).start()


def status(job: Job) -> commands.JobStatus | None:
    """Describe the job as squeue would, or return None if its worker has ended."""
    has_worker = any(not each.has_ended for each in job.workers.values())
    is_running = job.process.returncode is None if job.process else has_worker
    return commands.JobStatus("", "RUNNING", USUAL_TIME_MS, "", "None") if is_running else None


def settings_for(job: Job, settings: protocol.TaskSettings) -> protocol.TaskSettings:
    """Return a worker's settings. A compute node that has to build again, e.g. for another Python, uses uv's cache."""
    if job.is_on_login_node or not settings.shares_envs:
        return settings
    return replace(settings, python=replace(settings.python, env={"UV_OFFLINE": "1", **settings.python.env}))


def has_environment(store_dir: str, lock_sha256: str) -> bool:
    return bool(glob.glob(f"envs/*/*/.lock-{lock_sha256}", root_dir=store_dir))


def with_hint(exited: ReplicaExited) -> ReplicaExited:
    """Name the setting in the error of a compute node that could not reach the package index."""
    if not _OFFLINE.match(exited.message):
        return exited
    hint = "if the compute nodes have no internet, set slurm.build_on_login_node = true"
    what, _, detail = exited.message.partition(": ")
    return replace(exited, message=f"{what} ({hint}): {detail}")
