"""Ask squeue and sacct for the state of jobs. Both give one row for each job or array element."""

import os
import re
from collections import defaultdict
from collections.abc import Iterable

import msgspec

from ffd.plugins.runtime.slurm import commands

FINAL_STATES = frozenset(
    {"COMPLETED", "FAILED", "CANCELLED", "TIMEOUT", "OUT_OF_MEMORY", "NODE_FAIL", "PREEMPTED", "BOOT_FAIL", "DEADLINE"}
)
SEPARATOR = "\x1f"  # Names and paths can contain any printable character.
_SQUEUE_FIELDS = (
    "JobArrayID", "JobID", "State", "exit_code", "SubmitTime", "StartTime", "EndTime", "RestartCnt", "BatchHost",
    "Reason", "Name", "UserName", "WorkDir", "StdOut", "StdErr",
)  # fmt: skip
_SACCT_FIELDS = ("JobID", "JobIDRaw", "State", "ExitCode", "Submit", "Start", "End", "NodeList")
_UNSET = "(null)"  # what newer versions of squeue print for an output file that the job does not name
UNIX_TIMES = {"SLURM_TIME_FORMAT": "%s"}


class Description(msgspec.Struct, frozen=True):
    """The job properties from which the paths of its output files are computed. Only squeue reports them."""

    name: str
    user: str
    directory: str
    stdout: str
    stderr: str


class Row(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of a job, an array element or a component of a heterogeneous job.

    Attributes:
        label: Its name in Slurm's commands, such as `12`, `12_3` or `12+1`.
        id: Its $SLURM_JOB_ID.
        submitted_s: The Unix time of its submission, or of its latest requeue.
        host: The node that runs its script, or "" if it has not started.
        ended_s: The Unix time of its end. Until it has ended, this is Slurm's estimate or 0.
    """

    label: str
    id: str
    state: str
    exit_code: int = 0
    signal: int = 0
    submitted_s: int = 0
    started_s: int = 0
    restarts_count: int = 0
    host: str = ""
    reason: str = ""
    description: Description | None = None
    ended_s: int = 0

    @property
    def has_ended(self) -> bool:
        return self.state in FINAL_STATES

    @property
    def has_started(self) -> bool:
        return bool(self.host) and self.state not in ("PENDING", "CONFIGURING")


def cluster_option(cluster: str) -> list[str]:
    return [f"--clusters={cluster}"] if cluster else []


async def queued_rows(cluster: str) -> dict[str, list[Row]]:
    """Return squeue's rows for all of the user's jobs, including recently finished ones.

    The key is the ID that sbatch printed, so the elements of an array share one list.
    """
    fields = ",".join(f"{field}:{SEPARATOR}" for field in _SQUEUE_FIELDS)
    options = ("--noheader", "--all", "--array", "--states=all", f"--user={os.getuid()}", f"--Format={fields}")
    listing = await commands.run("squeue", *options, *cluster_option(cluster), variables=UNIX_TIMES)
    lines = [line.split(SEPARATOR) for line in listing.split(f"{SEPARATOR}\n")]
    return _by_job(_queued_row(values) for values in lines if len(values) == len(_SQUEUE_FIELDS))


def _queued_row(values: list[str]) -> Row:
    label, job_id, state, exit_status, submitted, started, ended, restarts, host, reason, *description = values
    exit_code, signal = _exit_code_and_signal(exit_status)
    return Row(
        label.rpartition("\n")[2],  # A heading with the cluster's name may precede it.
        job_id,
        state,
        exit_code=exit_code,
        signal=signal,
        submitted_s=_number(submitted),
        started_s=_number(started),
        ended_s=_number(ended),
        restarts_count=_number(restarts),
        host=_first_host(host),
        reason=reason,
        description=Description(*(text.removesuffix(_UNSET) for text in description)),
    )


async def accounted_rows(cluster: str, job_ids: Iterable[str]) -> dict[str, list[Row]]:
    """Return sacct's rows for these jobs, by job ID. A requeue or the reuse of an ID adds further rows for that ID."""
    options = ("--noheader", "--parsable2", "--allocations", "--duplicates", f"--format={','.join(_SACCT_FIELDS)}")
    selection = (f"--user={os.getuid()}", f"--jobs={','.join(job_ids)}", *cluster_option(cluster))
    listing = await commands.run("sacct", *options, *selection, variables=UNIX_TIMES)
    lines = [line.split("|") for line in listing.splitlines()]
    return _by_job(_accounted_row(values) for values in lines if len(values) == len(_SACCT_FIELDS))


def _accounted_row(values: list[str]) -> Row:
    label, job_id, state, exit_status, submitted, started, ended, nodes = values
    exit_code, signal = _exit_code_and_signal(exit_status)
    return Row(
        label,
        job_id,
        state.partition(" ")[0],  # as in `CANCELLED by 1000`
        exit_code=exit_code,
        signal=signal,
        submitted_s=_number(submitted),
        started_s=_number(started),
        ended_s=_number(ended),
        host=_first_host(nodes),
    )


def _exit_code_and_signal(text: str) -> tuple[int, int]:
    """Parse `CODE:SIGNAL`, or the status of wait(2), which squeue prints before Slurm 23.02."""
    exit_code, colon, signal = text.partition(":")
    if colon:
        return _number(exit_code), _number(signal)
    wait_status = _number(text)
    return (wait_status >> 8) & 0xFF, wait_status & 0x7F


def _by_job(rows: Iterable[Row]) -> dict[str, list[Row]]:
    jobs = defaultdict(list)
    for row in rows:
        jobs[re.split(r"[_+]", row.label)[0]].append(row)
    return dict(jobs)


def _first_host(nodes: str) -> str:
    """Return the first name of a host list, such as `n03` for `n[03-05],m1`."""
    if nodes in ("n/a", "None assigned"):
        return ""
    return re.sub(r"\[(\d+)[^\]]*\]", r"\1", nodes).partition(",")[0]


def _number(text: str) -> int:
    return int(text) if text.isdecimal() else 0
