"""Ask the GPU driver questions through short-lived programs, because a call into a faulty driver can block forever."""

import os
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import msgspec

from ffd.errors import Unavailable
from ffd.runner.sampling.gpus import cuda_order_command, cuda_start_command, survey_command

TIMEOUT_S = 120.0  # Without the NVIDIA persistence daemon, each GPU takes several seconds to initialize.
CUDA_TIMEOUT_S = 30.0  # A GPU task waits for this answer.
TICK_S = 0.1
EXIT_S = 1.0


class GpuStatus(msgspec.Struct, frozen=True):
    """What NVIDIA's management library (NVML) says about one GPU.

    Attributes:
        uuid: Empty if NVML cannot open the GPU.
        fault: Why the GPU is unusable, such as "is lost", or "".
        is_cut: Whether the GPU is partitioned into MIG slices.
        memory_share: The used fraction of its memory, or 0 if that is unknown.
    """

    uuid: str = ""
    fault: str = ""
    is_cut: bool = False
    memory_share: float = 0.0


class Driver:
    """Runs one program at a time, and blocks meanwhile. Another thread can end the wait with `close`."""

    def __init__(self, timeout_s: float = TIMEOUT_S) -> None:
        self._timeout_s = timeout_s
        self._process: subprocess.Popen[bytes] | None = None
        self._is_closed = False

    def run(self, name: str, command: Sequence[str]) -> subprocess.CompletedProcess[bytes]:
        """Run a program, which messages call `name`. Raise Unavailable if it cannot start or does not end in time."""
        timed_out = Unavailable(f"{name} has not answered within {self._timeout_s:g} s")
        if self._process is not None and self._process.poll() is None:
            raise timed_out  # The last one is stuck in the driver, where it cannot be killed.
        pipe = subprocess.PIPE
        try:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, process_group=0)
        except OSError as error:
            raise Unavailable(f"cannot run {name}: {error}") from None
        self._process = process
        deadline_s = time.monotonic() + self._timeout_s
        try:
            while not self._is_closed and time.monotonic() < deadline_s:
                with suppress(subprocess.TimeoutExpired):
                    stdout, stderr = process.communicate(timeout=TICK_S)
                    return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)
            raise timed_out
        finally:
            if process.returncode is None:
                self._kill()
                with suppress(subprocess.TimeoutExpired):
                    process.communicate(timeout=EXIT_S)

    def survey(self) -> list[GpuStatus] | None:
        """Return the status of each GPU, by its number. Return None without NVML, and raise Unavailable if it fails."""
        result = self.run("NVML", survey_command())
        statuses: list[GpuStatus] | None = _answer(result, list[GpuStatus] | None, "NVML cannot read the GPUs")
        return statuses

    def cuda_order(self) -> list[str] | None:
        """Return the UUIDs in CUDA's default order. Return None without CUDA, and raise Unavailable if it fails."""
        result = self.run("CUDA", cuda_order_command())
        uuids: list[str] | None = _answer(result, list[str] | None, "CUDA cannot list the GPUs")
        return uuids

    def start_cuda(self, uuids: Sequence[str]) -> str:
        """Return why CUDA cannot start with these devices, or "" if it can. Raise Unavailable without an answer."""
        result = self.run("CUDA", cuda_start_command(uuids))
        error: str = _answer(result, str, "ffd cannot test CUDA")
        return error

    def close(self) -> None:
        self._is_closed = True
        self._kill()

    def _kill(self) -> None:
        if self._process is not None and self._process.returncode is None:
            with suppress(OSError):
                os.killpg(self._process.pid, signal.SIGKILL)


def _answer(result: subprocess.CompletedProcess[bytes], answer_type: Any, failure: str) -> Any:
    """Decode a program's line of JSON. If there is none, raise Unavailable with `failure` and the program's error."""
    for line in result.stdout.splitlines():
        with suppress(msgspec.DecodeError):  # The driver's library can print warnings.
            return msgspec.json.decode(line, type=answer_type)
    last_line = result.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    raise Unavailable(f"{failure}: {last_line or 'it crashed'}")
