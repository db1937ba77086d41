"""Give each attempt an empty subdirectory of the temporary directories that a site creates for a Slurm job.

One job runs many tasks. With the job's own $SLURM_TMPDIR, a program would resume from the files of the previous task.
"""

import os
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, field

from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.core.reports import LaunchFailed, ReplicaExited

USER_TMPDIR = "FFD_USER_TMPDIR"  # the $TMPDIR with which the job was submitted
DEFAULT_TMPDIR = "/tmp"  # what Slurm sets if there is no usable one


@dataclass
class _Attempt:
    """The directories that an attempt's replicas on this node share."""

    has_artifacts: bool = False
    ranks: set[int] = field(default_factory=set)  # those that have not ended
    paths: dict[str, str] = field(default_factory=dict)  # by the job's directory
    kept: set[str] = field(default_factory=set)


class TemporaryDirs:
    """The attempts' temporary directories on this node.

    `job_env` is the Slurm job's environment, which shows whether the site has given the job its own $TMPDIR.
    """

    def __init__(self, job_env: Mapping[str, str]) -> None:
        self._variables = ["SLURM_TMPDIR"]
        if job_env.get("TMPDIR") not in (DEFAULT_TMPDIR, job_env.get(USER_TMPDIR)):
            self._variables.append("TMPDIR")
        self._attempts: dict[AttemptId, _Attempt] = {}

    def provide(self, launch: Launch, rank: int, inherited: Mapping[str, str]) -> dict[str, str]:
        """Create the attempt's temporary directories if necessary, and record that replica `rank` uses them.

        `inherited` is the environment that the replica would get. Return the variables to override in it, such as
        `{"SLURM_TMPDIR": "/job/7/ffd-x1"}`.
        """
        attempt = self._attempts.setdefault(launch.attempt, _Attempt())
        attempt.ranks.add(rank)
        attempt.has_artifacts |= bool(launch.artifacts())
        variables = {}
        for name in self._variables:
            parent = inherited.get(name, "")
            if not is_usable(parent):
                continue
            if parent not in attempt.paths:
                attempt.paths[parent] = tempfile.mkdtemp(prefix="ffd-", dir=parent)
            variables[name] = attempt.paths[parent]
        return variables

    def release(self, report: ReplicaExited | LaunchFailed) -> set[str]:
        """Record that a replica has ended. After the attempt's last replica here, return the directories to delete.

        Omit a directory that an output or artifact refers to. Omit all directories if a task with artifacts has failed,
        because the artifacts may not have been stored. The cluster's own cleanup handles the omitted directories.
        """
        attempt = self._attempts.get(report.attempt)
        if attempt is None:
            return set()
        paths = set(attempt.paths.values())
        if isinstance(report, ReplicaExited):
            has_failed = report.exit_code != 0 or bool(report.kind)
            if has_failed and attempt.has_artifacts:
                attempt.kept |= paths
            attempt.kept |= {path for path in paths if os.path.basename(path) in str(report.outputs)}
        attempt.ranks.discard(report.rank)
        if attempt.ranks:
            return set()
        del self._attempts[report.attempt]
        return paths - attempt.kept


def is_usable(directory: str) -> bool:
    """Create a directory if it is missing, and return whether it is writable."""
    try:
        os.makedirs(directory, mode=0o700, exist_ok=True)
    except OSError:
        return False
    return os.access(directory, os.W_OK)
