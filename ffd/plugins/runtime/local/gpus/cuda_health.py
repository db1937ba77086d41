"""Decide whether CUDA works. The daemon, Slurm workers and `ffd doctor` share these rules.

CUDA has worked here   the probe                  the node's problem
yes or no              succeeds                   none
yes or no              fails once                 unchanged; the caller probes again
yes                    fails twice in a row       `cuda-failed`, which withholds the GPUs
no                     fails twice in a row       `driver-warning`, because a task may bring its own libraries
yes or no              times out or crashes       `driver-warning`, but withheld GPUs stay withheld
"""

import os
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from ffd.core.row_parts.node_problem import NodeProblem
from ffd.errors import Unavailable
from ffd.host.atomic_file import replace_file
from ffd.plugins.runtime.local.gpus.driver import Driver
from ffd.plugins.runtime.local.processes import boot_id

RETRY_S = 0.5  # between a failure and the probe that confirms it
KEY = "cuda"


class CudaHealth:
    """The verdict on CUDA, which outlasts this process. All methods block.

    Args:
        directory: Where to remember that CUDA has worked on `host`. Several hosts may share it.
        keeps_problem: Whether to remember the current problem too, until a reboot.

    Attributes:
        needs_retry: Whether the last probe was a first failure.
        is_silent: Whether the last probe gave no answer.
    """

    def __init__(self, directory: str, host: str = "", *, keeps_problem: bool = False) -> None:
        host = host or socket.gethostname()
        self._worked_path = Path(directory, "cuda", f"{host}.worked")
        self._problem_path = Path(directory, "cuda", f"{host}.problem") if keeps_problem else None
        self.has_worked = os.path.exists(self._worked_path)
        self.problem = self._saved_problem()
        self.needs_retry = False
        self.is_silent = False

    @property
    def failure(self) -> str:
        """Why the GPUs are withheld, or ""."""
        return self.problem.evidence if self.problem and self.problem.kind == "cuda-failed" else ""

    def check(self, driver: Driver, uuids: Sequence[str]) -> None:
        """Probe CUDA, and once more if it fails."""
        self.probe(driver, uuids)
        if self.needs_retry:
            time.sleep(RETRY_S)
            self.probe(driver, uuids)

    def probe(self, driver: Driver, uuids: Sequence[str]) -> None:
        """Start CUDA with these devices visible, and update the verdict."""
        has_failed_before = self.needs_retry or (self.problem is not None and not self.is_silent)
        self.needs_retry = False
        try:
            error = driver.start_cuda(uuids)
        except Unavailable as silence:
            self.is_silent = True
            if not self.failure:
                self.problem = NodeProblem("driver-warning", silence.message, key=KEY)
            return

        self.is_silent = False
        if not error:
            self.has_worked = True
            self.problem = None
        elif not has_failed_before:
            self.needs_retry = True
        elif self.has_worked:
            self.problem = NodeProblem("cuda-failed", f"CUDA has stopped working: {error}", key=KEY)
        else:
            self.problem = NodeProblem("driver-warning", f"ffd cannot start CUDA: {error}", key=KEY)

    def save(self) -> None:
        """Save the verdict for later processes. If the disk is full, the next call tries again."""
        with suppress(OSError):
            if self.has_worked and not self._worked_path.exists():
                _write(self._worked_path, b"")
            problem = self.problem if self.failure or not self.is_silent else None
            if self._problem_path is not None and problem != self._saved_problem():
                _write(self._problem_path, msgspec.json.encode((boot_id(), problem)))

    def _saved_problem(self) -> NodeProblem | None:
        if self._problem_path is None:
            return None
        try:
            saved = msgspec.json.decode(self._problem_path.read_bytes(), type=tuple[str, NodeProblem | None])
        except OSError, ValueError, msgspec.DecodeError:
            return None
        boot, problem = saved
        return problem if boot == boot_id() else None


def _write(path: Path, data: bytes) -> None:
    path.parent.mkdir(mode=0o700, exist_ok=True)
    replace_file(path, data, durable=False)
