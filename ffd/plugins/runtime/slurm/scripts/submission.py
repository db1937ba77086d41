"""Run sbatch so that no crash makes it submit a job twice.

sbatch outlives the daemon and prints to files, so any later daemon can read its answer:

    the file `stdout`           meaning
    does not exist              sbatch was never started
    has an ID                   the job was submitted
    is empty and locked         sbatch is still running, and holds the lock through its standard output
    is empty and unlocked       the job was not submitted if the file `stderr` says so; otherwise nobody knows
"""

import asyncio
import fcntl
import os
import re
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple

from ffd.host.atomic_file import replace_file
from ffd.plugins.runtime.exit_report import USERS_ERRNOS, read_tail
from ffd.plugins.runtime.launch import Unstartable
from ffd.plugins.runtime.slurm import commands
from ffd.plugins.runtime.slurm.scripts.history import History

CHECK_S = 0.02
EXIT_S = 5.0  # for a site's wrapper of sbatch to finish after it has printed the ID
MAX_MESSAGE_BYTES = 2_000
_JOB_ID = re.compile(r"^(?:Submitted batch job )?(\d+)(?:;(\S+))?$", re.MULTILINE)
_NOT_SENT = re.compile(r"Unable to contact slurm controller \(connect failure\)|standby mode")
_QUEUE_FULL = re.compile(
    r"submission failed: (Resource temporarily unavailable|Unable to create job record|MaxJobCount|Rate limit exceeded)"
)


class Failure(NamedTuple):
    """The result of an sbatch call that printed no job ID.

    If `kind` is `unclear`, Slurm may still have accepted the job. Otherwise no job exists: Slurm `refused` it, was
    `unreachable` or had a full queue, or the user has reached the site's job `limit`.
    """

    kind: Literal["refused", "unreachable", "limit", "unclear"]
    message: str


def read_job(path: str) -> History | None:
    """Read the job's ID from a file with sbatch's output, and return a new record (`History`) for that job.

    Return None if the file is missing or has no ID.
    """
    try:
        found = _JOB_ID.findall(Path(path).read_text(errors="replace"))
    except FileNotFoundError:
        return None
    if not found:
        return None
    job_id, cluster = found[-1]  # A site's wrapper may print other lines first.
    return History(job_id, cluster, int(os.path.getmtime(path)))


class Submission:
    """One attempt's call of sbatch, which prints to `<prefix>.stdout` and `<prefix>.stderr` on the daemon's disk."""

    def __init__(self, prefix: str) -> None:
        self.stdout = f"{prefix}.stdout"
        self._stderr = f"{prefix}.stderr"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def was_started(self) -> bool:
        return os.path.exists(self.stdout)

    def start(self, arguments: Sequence[str], directory: str, variables: Mapping[str, str]) -> None:
        """Start sbatch. This never yields to the event loop, so a daemon's shutdown cannot interrupt it halfway."""
        argv = (shutil.which("sbatch") or "sbatch", "--parsable", *arguments)
        try:
            replace_file(self.stdout, b"", durable=True, mode=0o600)
            with open(self.stdout, "wb") as stdout, open(self._stderr, "wb") as stderr:
                fcntl.flock(stdout, fcntl.LOCK_EX)
                self._process = subprocess.Popen(
                    argv,
                    stdin=subprocess.DEVNULL,
                    stdout=stdout,
                    stderr=stderr,
                    cwd=directory,
                    env=variables,
                    start_new_session=True,
                )
        except OSError as error:
            self.clear()
            if error.errno in USERS_ERRNOS:
                raise Unstartable(f"cannot run sbatch: {error}") from None
            raise

    async def answer(self) -> History | Failure:
        """Wait for the answer of sbatch, which an earlier daemon may have started.

        Return a new `History`, which has the job's ID, or a `Failure` if sbatch printed no ID.
        """
        while self._is_running() and read_job(self.stdout) is None:
            await asyncio.sleep(CHECK_S)
        deadline_s = time.monotonic() + EXIT_S
        while self._is_running() and time.monotonic() < deadline_s:
            await asyncio.sleep(CHECK_S)
        exit_code = None
        if self._process is not None:
            self._process.kill()  # With --wait, it would stay for as long as the job.
            exit_code = self._process.wait()
        return read_job(self.stdout) or self._failure(exit_code)

    def _is_running(self) -> bool:
        if self._process is not None:
            return self._process.poll() is None
        with open(self.stdout, "rb") as stdout:
            try:
                fcntl.flock(stdout, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def _failure(self, exit_code: int | None) -> Failure:
        message = self.message()
        if exit_code is None:
            has_failed = "submission failed" in message
        else:
            has_failed = exit_code > 0
        if not has_failed:
            return Failure("unclear", message or "sbatch printed no job ID")
        if _NOT_SENT.search(message) or _QUEUE_FULL.search(message):
            return Failure("unreachable", message)
        if commands.is_outage(message):  # The controller may have received the request.
            return Failure("unclear", message)
        if commands.JOB_LIMIT.search(message):
            return Failure("limit", message)
        return Failure("refused", message or f"sbatch failed with exit code {exit_code}")

    def message(self) -> str:
        """Return sbatch's errors and warnings on one line."""
        return "; ".join(read_tail(self._stderr, MAX_MESSAGE_BYTES).splitlines())

    def clear(self) -> None:
        """Delete the files with sbatch's output, so that the attempt can run sbatch again."""
        for path in (self.stdout, self._stderr):
            with suppress(FileNotFoundError):
                os.unlink(path)
