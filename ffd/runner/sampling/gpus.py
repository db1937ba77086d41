"""Measure the use of GPUs by running the `nvml` program as a child process. Nothing here waits for the GPU driver.

`GpuMonitor.collect` summarizes its readings. The `*_command` functions also build the commands of one-off GPU checks.
"""

# `zip` has no `strict` in Python 3.9
from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

START = "import sys; sys.path.append(sys.argv[1]); from ffd.runner.sampling.nvml import main; main(sys.argv[2:])"
SURVEY = "import sys; sys.path.append(sys.argv[1]); from ffd.runner.sampling.nvml import survey; survey()"
CUDA_ORDER = "import sys; sys.path.append(sys.argv[1]); from ffd.runner.sampling.cuda_order import main; main()"
CUDA_START = "import sys; sys.path.append(sys.argv[1]); from ffd.runner.sampling.cuda_order import start; start()"
RESTART_S = 60.0
EXIT_S = 1.0
READ_BYTES = 1 << 20

Json = dict[str, Any]


def reader_command(uuids: Sequence[str]) -> list[str]:
    """Return the command that samples the GPUs with these UUIDs, or all accessible GPUs if `uuids` is empty."""
    return [sys.executable, "-I", "-S", "-c", START, str(Path(__file__).parents[3]), *uuids]


def survey_command() -> list[str]:
    """Return the command that prints the status of each GPU once."""
    return [sys.executable, "-I", "-S", "-c", SURVEY, str(Path(__file__).parents[3])]


def cuda_order_command() -> list[str]:
    """Return the command that prints the GPUs in CUDA's default order."""
    return [sys.executable, "-I", "-S", "-c", CUDA_ORDER, str(Path(__file__).parents[3])]


def cuda_start_command(uuids: Sequence[str]) -> list[str]:
    """Return the command that tests whether CUDA can start with these devices."""
    return [sys.executable, "-I", "-S", "-c", CUDA_START, str(Path(__file__).parents[3]), *uuids]


class GpuMonitor:
    """The readings of the devices with these UUIDs, or of all accessible devices if there are none."""

    def __init__(self, uuids: Sequence[str] = ()) -> None:
        self._uuids = uuids
        self._process: subprocess.Popen[bytes] | None = None
        self._start_at_s = 0.0
        self._partial_line = b""

    def collect(self) -> dict[str, Json]:
        """Return each device's `GpuUse` since the last call, by UUID. Start the program if it is not running."""
        *lines, self._partial_line = (self._partial_line + self._read()).split(b"\n")
        readings: dict[str, list[list[Any]]] = {}
        for line in lines:
            with suppress(ValueError, AttributeError):  # The driver's library can print warnings.
                for uuid, reading in json.loads(line).items():
                    readings.setdefault(uuid, []).append(reading)
        return {uuid: _summarize(each) for uuid, each in readings.items()}

    def _read(self) -> bytes:
        if self._process is not None and self._process.stdout is not None:
            try:
                if data := os.read(self._process.stdout.fileno(), READ_BYTES):
                    return data
            except BlockingIOError:  # If the driver hangs, a second process would only hang too.
                return b""
            self.close()
        if time.monotonic() >= self._start_at_s:
            self._start_at_s = time.monotonic() + RESTART_S
            with suppress(OSError):
                self._start()
        return b""

    def _start(self) -> None:
        self._process = subprocess.Popen(
            reader_command(self._uuids),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={**os.environ, "FFD_SPARED": "1"},  # A stopping task must not wait for it (`process_tree.is_spared`).
            start_new_session=True,
        )
        assert self._process.stdout is not None
        os.set_blocking(self._process.stdout.fileno(), False)

    def close(self) -> None:
        process, self._process, self._partial_line = self._process, None, b""
        if process is not None:
            process.kill()
            for pipe in filter(None, (process.stdin, process.stdout)):
                pipe.close()
            with suppress(subprocess.TimeoutExpired):  # A process that is stuck in the driver cannot be killed.
                process.wait(EXIT_S)


def _summarize(readings: list[list[Any]]) -> Json:
    means, *others = ([value for value in column if value is not None] for column in zip(*readings))
    names = ("peak_percent", "memory_bytes", "total_memory_bytes")
    use = {name: max(values) for name, values in zip(names, others) if values}
    return {"percent": round(sum(means) / len(means), 2), **use} if means else use
