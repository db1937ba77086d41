"""Find out in which NCCL call each rank of a hung program waited, from PyTorch's flight recorder dumps.

`report` runs `main` as a subprocess. The format is defined in `torch/csrc/distributed/c10d/FlightRecorderDetail.hpp`.

A dump is a pickle of plain data, with the rank's latest calls, oldest first:

    {"pg_config": {"0": {"desc": "default_pg", "ranks": "[0, 1, 2, 3]"}},
     "entries": [{"process_group": ("0", "default_pg"), "collective_seq_id": 7219, "is_p2p": False,
                  "profiling_name": "nccl:all_reduce", "state": "scheduled", "retired": False,
                  "time_created_ns": 1700000000000000000,
                  "frames": [{"filename": "/work/train.py", "line": 26, "name": "step"}]}]}     innermost first

A pickle can run code only through a class or function that it names, and every such name is refused. It can still ask
for any amount of memory or time, so `main` runs in a process with limits.
"""

from __future__ import annotations

import gc
import json
import os
import pickle
import re
import resource
import stat
import sys
from contextlib import suppress
from typing import Any, NamedTuple, NoReturn

from ffd.sdk.task_api.masking import mask_for_display

MAX_DUMP_BYTES = 64 << 20  # The default of 2,000 entries takes about 1 MiB.
MAX_MEMORY_BYTES = 1 << 30
MAX_CPU_S = 10
NAME_CHARS, PLACE_CHARS = 48, 120  # A state must fit in `limits.name_chars`.
_PYTORCH_FILE = re.compile(r"(^|/)torch/")
_PRIVATE_FILE = re.compile(r"\d\.work/")  # in the directory of a local or Slurm replica


class Job(NamedTuple):
    """What tells this attempt's dumps from those of another run that uses the same file names."""

    world_size: int
    started_s: float
    directory: str  # the replica's private directory, or ""


class RankState(NamedTuple):
    """What one rank was doing.

    Attributes:
        status: "waiting" in a call, "idle" outside any, "missing" without a dump, or "unknown" with an unusable one.
            It is "off" if nothing was recorded, which the daemon receives as "unknown".
        group: The process group of the oldest unfinished call, or of an idle rank's last call.
        number: The call's sequence number in that group, or 0 for a point-to-point call.
        operation: Its name, such as `all_reduce`.
        place: The innermost line outside PyTorch that made it, if the dump says.
    """

    status: str
    group: str = ""
    number: int = 0
    operation: str = ""
    place: str = ""

    def describe(self) -> str:
        call = f"{self.operation} {self.number}" if self.number else self.operation
        call += f" of process group {self.group}"
        if self.place:
            call += f" at {self.place}"
        return {
            "waiting": f"waited in {call}",
            "idle": f"had made no call since {call}" if self.operation else "had made no call",
            "off": "recorded nothing, because the recorder is off; set TORCH_NCCL_TRACE_BUFFER_SIZE=2000",
            "missing": "wrote no dump",
            "unknown": "had a dump that is damaged, too large or from another run",
        }[self.status]


MISSING, UNKNOWN, RECORDER_OFF = RankState("missing"), RankState("unknown"), RankState("off")


class _DataUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> NoReturn:
        raise pickle.UnpicklingError("a dump may contain only plain data")


def main() -> None:
    """Read `[paths, job]` as JSON from stdin, and print the state in each dump."""
    limits = {resource.RLIMIT_AS: MAX_MEMORY_BYTES, resource.RLIMIT_CPU: MAX_CPU_S, resource.RLIMIT_CORE: 0}
    for kind, limit in limits.items():
        with suppress(OSError, ValueError):  # The task's own limit is lower.
            resource.setrlimit(kind, (limit, limit))
    gc.disable()  # It would take most of the time.
    paths, job = json.load(sys.stdin)
    print(json.dumps([read_dump(path, Job(*job)) for path in paths]))


def read_dump(path: str, job: Job) -> RankState:
    """Return the state in a dump, or `UNKNOWN` if the file is not a dump of this job."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            status = os.fstat(file.fileno())
            if not stat.S_ISREG(status.st_mode) or status.st_size > MAX_DUMP_BYTES:
                return UNKNOWN
            dump = _DataUnpickler(file).load()
        if not dump["entries"] and not dump.get("pg_config"):
            return RECORDER_OFF
        return UNKNOWN if _is_foreign(dump, job) else _state(dump["entries"])
    except Exception:  # noqa: BLE001  # A damaged pickle can raise anything.
        return UNKNOWN


def _is_foreign(dump: dict[str, Any], job: Job) -> bool:
    """Return whether a dump has another number of ranks, calls from before the start, or another replica's code."""
    for group in dump.get("pg_config", {}).values():
        if group.get("desc") == "default_pg" and len(json.loads(group["ranks"])) not in (0, job.world_size):
            return True
    entries = dump["entries"]
    if entries and 0 < entries[0].get("time_created_ns", 0) / 1e9 < job.started_s:
        return True
    files = {frame["filename"] for entry in entries for frame in entry.get("frames", ())}
    private = [os.path.realpath(file) for file in files if _PRIVATE_FILE.search(file)]
    return bool(job.directory and private) and not any(file.startswith(job.directory + "/") for file in private)


def _state(entries: list[dict[str, Any]]) -> RankState:
    """Describe the oldest unfinished call, or else the last call."""
    unfinished: list[dict[str, Any]] = []
    for entry in entries:
        if not entry["retired"] and entry["state"] != "completed":
            unfinished.append(entry)
        elif entry["profiling_name"].endswith("coalesced"):  # The calls of a batch are never marked as finished.
            unfinished = [each for each in unfinished if each["process_group"] != entry["process_group"]]
    if not entries:
        return RankState("idle")

    entry = unfinished[0] if unfinished else entries[-1]
    return RankState(
        status="waiting" if unfinished else "idle",
        group=_clean(entry["process_group"][0], NAME_CHARS),
        number=0 if entry.get("is_p2p") else _number(entry["collective_seq_id"]),
        operation=_clean(entry["profiling_name"].split(":", 1)[-1], NAME_CHARS),
        place=_clean(_place(entry.get("frames", [])), PLACE_CHARS),
    )


def _number(value: object) -> int:
    if type(value) is not int or not 0 <= value < 1 << 62:
        raise ValueError("not a sequence number")
    return value


def _place(frames: list[dict[str, Any]]) -> str:
    for frame in frames:
        file = frame["filename"]
        if file.endswith(".py") and not _PYTORCH_FILE.search(file):
            return f"{os.path.basename(file)}:{frame['line']} in {frame['name']}"
    return ""


def _clean(text: str, limit_chars: int) -> str:
    text = json.loads(mask_for_display(json.dumps(text)))
    return "".join(char if char.isprintable() else "?" for char in text[:limit_chars])
