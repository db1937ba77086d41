"""Check ffd on this machine's NVIDIA GPUs, and print a report for a bug report. This takes at most twelve minutes.

The check starts a daemon of its own, which uses the GPUs in CUDA_VISIBLE_DEVICES, or all. They should be idle.
Without nvidia-smi, it runs against stand-ins, which need a C compiler.
"""

import argparse
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from support.gpus.stand_in_machine import StandInMachine

from ffd import __version__
from ffd.errors import Unavailable
from ffd.plugins.runtime.local.gpus.driver import Driver
from ffd.plugins.runtime.local.host.machine import SMI

PROGRAM = str(Path(__file__).resolve().parent / "support/gpus/cuda_program.py")
HANGING_PROGRAM = str(Path(__file__).resolve().parent / "support/hanging_training.py")
LOOPBACK = {"GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo", "NCCL_DEBUG": "WARN"}
FFD = (sys.executable, "-m", "ffd.cli.main")
STEP_S = 95  # for the start and for each of the five checks
CLEAN_UP_S = 15  # after each of them
BUSY_PERCENT = 10
LOG_LINES = 15
NOT_SHOWN = """The stand-ins cannot show:
* that the real CUDA driver numbers the GPUs as its manual says
* that the real NVML reports a program's load and memory
* that GPU memory can still be read during a stop
* that NCCL works, because the all-reduce uses gloo on CPUs
* that ffd can read the dumps of NCCL's watchdog on real GPUs"""


class Failed(Exception):
    pass


class Skipped(Exception):
    pass


class Session:
    """A private daemon, and the commands that talk to it. Every wait ends at `deadline_s`."""

    def __init__(self, home: Path, python: str, uses_stand_ins: bool) -> None:
        self.home = home
        self.python = python
        self.uses_stand_ins = uses_stand_ins
        self.deadline_s = 0.0
        self.uuids: dict[int, str] = {}  # by nvidia-smi's number
        self.gpu_count = 0
        self.runs: list[str] = []
        self._daemon: subprocess.Popen[bytes] | None = None

    def run(self, *command: str) -> subprocess.CompletedProcess[bytes]:
        try:
            return Driver(self.deadline_s - time.monotonic()).run(command[0], command)
        except Unavailable as error:
            raise Failed(error.message) from None

    def ffd(self, *words: str) -> str:
        result = self.run(*FFD, *words)
        if result.returncode:
            raise Failed(f"`ffd {' '.join(words)}` failed: {result.stderr.decode(errors='replace').strip()}")
        return result.stdout.decode(errors="replace")

    def until(self, what: str, read: Callable[[], Any]) -> Any:
        """Return the first result of `read` that is not empty."""
        while time.monotonic() < self.deadline_s:
            try:
                if result := read():
                    return result
            except Failed:
                if time.monotonic() < self.deadline_s:
                    raise
            time.sleep(1)
        raise Failed(f"timed out while waiting for {what}")

    def start(self) -> str:
        """Start the daemon, and describe the GPUs that nvidia-smi and the daemon find."""
        listing = self.run("nvidia-smi", *SMI).stdout.decode().strip()
        self.uuids = {int(number): uuid for number, uuid in re.findall(r", (\d+), \w+:.*, (GPU-\S+)", listing)}
        if not self.uuids:
            raise Failed(f"nvidia-smi lists no GPU: {listing}")
        versions = self.run("nvidia-smi", "--query-gpu=driver_version", "--format=csv,noheader").stdout.decode()
        log = self.home / "daemon.log"
        with log.open("wb") as file:
            self._daemon = subprocess.Popen([*FFD, "daemon", "run"], stdout=file, stderr=file, start_new_session=True)
        self.until("the daemon", lambda: '"loaded"' in log.read_text() or self._daemon.poll() is not None)
        if self._daemon.returncode is not None:
            raise Failed(f"the daemon exited: {log.read_text()}")
        (gpus,) = self.until("the daemon to find a whole GPU", lambda: json.loads(self.ffd("gpus", "-o", "json")))
        self.gpu_count = gpus["free_count"] - gpus["filled_count"]
        if not self.gpu_count:
            raise Failed("all GPUs are lost or filled by other programs; see `ffd doctor` and `nvidia-smi`")
        driver = versions.partition("\n")[0]
        return f"ffd can use {self.gpu_count} of these GPUs (driver: {driver})\n{listing}\n{self.time_cuda_probe()}"

    def time_cuda_probe(self) -> str:
        """Run the probe that a GPU task may have to wait for, and describe its duration."""
        started_s = time.monotonic()
        try:
            error = Driver(self.deadline_s - started_s).start_cuda(list(self.uuids.values()))
        except Unavailable as silence:
            error = silence.message
        text = f"the CUDA probe of all these GPUs took {time.monotonic() - started_s:.2f} s"
        return f"{text}, and failed: {error}" if error else text

    def submit(self, name: str, command: list[str], gpus: int, **fields: Any) -> None:
        task = {"command": command, "resources": {"gpus": gpus}, "timeout": {"run": f"{STEP_S}s"}, **fields}
        path = self.home / f"{name}.json"
        path.write_text(json.dumps({"name": name, "tasks": {"t": task}}))
        self.runs.append(name)
        self.ffd("submit", str(path))

    def items(self, name: str) -> list[dict[str, Any]]:
        items = json.loads(self.ffd("describe", f"{name}/t", "-o", "json"))["items"]
        if any(item["state"] == "failed" for item in items):
            raise Failed(f"the run {name} failed")
        return items

    def findings(self, name: str, key: str, count: int = 1) -> list[dict[str, Any]]:
        """Wait until a run's programs have printed `count` findings that have `key`, and return those."""

        def read() -> list[dict[str, Any]]:
            self.items(name)
            printed = map(json.loads, re.findall(r"found=(\{.*\})", self.ffd("logs", name)))
            found = [each for each in printed if key in each]
            return found if len(found) >= count else []

        return self.until(f"the run {name} to print `{key}`", read)

    def cancel_runs(self) -> None:
        while self.runs:
            self.run(*FFD, "cancel", self.runs.pop())

    def close(self) -> None:
        if self._daemon is None:
            return
        self.deadline_s = time.monotonic() + CLEAN_UP_S
        with suppress(Failed):
            self.cancel_runs()
            self.until(
                "the tasks to end", lambda: not json.loads(self.ffd("nodes", "-o", "json"))[0]["slot_used_count"]
            )
        self._daemon.terminate()
        with suppress(subprocess.TimeoutExpired):
            self._daemon.wait(5)
        self._daemon.kill()


def check_devices(session: Session) -> str:
    """Compare the GPUs that CUDA gives each task with those that the scheduler assigned."""
    lines = []
    cases = {  # the GPUs of each task, the number of tasks side by side, and their variables
        "single": (1, session.gpu_count, {}),
        "all": (session.gpu_count, 1, {}),
        "fastest-first": (1, 1, {"CUDA_DEVICE_ORDER": "FASTEST_FIRST"}),
        "order-unset": (1, session.gpu_count, {}),
        "none": (0, 1, {}),
    }
    for name, (gpus, count, env) in cases.items():
        wrapper = ["env", "-u", "CUDA_DEVICE_ORDER"] if name == "order-unset" else []
        session.submit(name, [*wrapper, sys.executable, PROGRAM, "hold"], gpus, foreach=list(range(count)), env=env)
        findings = {each["item"]: each for each in session.findings(name, "devices", count)}
        for item in session.items(name):
            found = findings[item["item"]]
            assigned = [session.uuids[number] for number in item["gpu_numbers"]]
            line = f"{name}: assigned {item['gpu_numbers']}, CUDA_VISIBLE_DEVICES={found['visible']}"
            if len(assigned) != gpus or sorted(found["devices"]) != sorted(assigned):
                raise Failed(f"{line}, but CUDA gave {found['devices']}")
            if found["uuids"] != ",".join(found["devices"]):
                raise Failed(f"{line}, but FFD_GPU_UUIDS={found['uuids']}")
            lines.append(line)
        if len({uuid for found in findings.values() for uuid in found["devices"]}) != gpus * count:
            raise Failed(f"{name}: tasks share a GPU: {findings}")
        session.cancel_runs()
    return "\n".join(("each task got the GPUs that ffd assigned", *lines))


def check_measured_use(session: Session) -> str:
    session.submit("busy", [sys.executable, PROGRAM, "train"], 1)
    (found,) = session.findings("busy", "written")
    latest = {}

    def is_busy() -> bool:
        use = session.items("busy")[0]["use"] or {}
        latest.update(use.get("now") or {})
        has_memory = (latest.get("gpu_memory_bytes") or 0) >= found["buffer_bytes"]
        return has_memory and (latest.get("gpu_percent") or 0) >= BUSY_PERCENT

    try:
        session.until("a sample that shows the task's load and memory", is_busy)
    except Failed as error:
        raise Failed(f"{error}; the last sample was {latest}") from None
    return f"a busy GPU shows {latest['gpu_percent']:.0f}% and {latest['gpu_memory_bytes'] >> 20} MiB"


def check_stop(session: Session) -> str:
    session.submit("saves", [sys.executable, PROGRAM, "train"], 1, checkpoint=True)
    (before,) = session.findings("saves", "written")
    session.ffd("restart", "saves/t")
    (after,) = session.findings("saves", "loaded")
    if after["loaded"] != before["written"]:
        raise Failed(f"the GPU held {before['written']}, but the next attempt loaded {after['loaded']}")
    return "the task saved from GPU memory when it was stopped, and its next attempt loaded the value"


def gang_backend(session: Session) -> str:
    """Return PyTorch's backend for a gang of two, or skip the check if such a gang cannot run."""
    backend = "gloo" if session.uses_stand_ins else "nccl"
    if session.gpu_count < 2:
        raise Skipped("needs two GPUs")
    if session.run(session.python, "-c", f"import torch; assert torch.distributed.is_{backend}_available()").returncode:
        raise Skipped(f"needs PyTorch with {backend}; name a Python that has it with --python")
    return backend


def check_all_reduce(session: Session) -> str:
    backend = gang_backend(session)
    session.submit("ranks", [session.python, PROGRAM, "all-reduce", backend], 1, gang=2, env=LOOPBACK)
    first, second = session.findings("ranks", "total", 2)
    if (first["total"], second["total"]) != (3, 3) or first["devices"] == second["devices"]:
        raise Failed(f"expected the sum 3 on two different GPUs, but got {first} and {second}")
    session.until("the gang to succeed", lambda: session.items("ranks")[0]["state"] == "succeeded")
    return f"two ranks added their values with {backend} (PyTorch {first['torch']})"


def check_hang(session: Session) -> str:
    """Let rank 1 hang until PyTorch's watchdog ends the gang, and check the verdict from the flight recorder."""
    if gang_backend(session) != "nccl":
        raise Skipped("needs real GPUs; `python -m bench hangs` runs the watchdog over a stand-in")
    command = [session.python, HANGING_PROGRAM, "--backend", "nccl", "--rank", "1", "--watchdog", "15"]
    env = {
        **LOOPBACK,
        "TORCH_NCCL_TRACE_BUFFER_SIZE": "2000",  # PyTorch needs these two before 2.11.
        "TORCH_NCCL_DUMP_ON_TIMEOUT": "1",
        "XDG_CACHE_HOME": str(session.home / "cache"),  # for the dumps
        "TORCH_NCCL_WAIT_TIMEOUT_DUMP_MILSEC": "4000",  # shortens the minute between the timeout and the abort
    }
    session.submit("hangs", command, 1, gang=2, env=env, metrics={"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"})

    def failure() -> dict[str, Any] | None:
        (item,) = json.loads(session.ffd("describe", "hangs/t", "-o", "json"))["items"]
        return item["cause"] if item["state"] == "failed" else None

    cause = session.until("the watchdog to end the gang", failure)
    hang = cause.get("hang") or {}
    if (cause["kind"], hang.get("kind"), hang.get("rank")) != ("error", "awaited", 1):
        hint = "see `ffd docs stacks`"
        raise Failed(f"expected a verdict that names rank 1, but got: {cause['message']}; {hint}")
    return hang["text"]


CHECKS = {
    "devices": check_devices,
    "measured use": check_measured_use,
    "stop and save": check_stop,
    "all-reduce": check_all_reduce,
    "hang": check_hang,
}


def run_step(session: Session, name: str, step: Callable[[Session], str]) -> bool:
    """Run a step and print its result. Return False if it failed."""
    session.deadline_s = time.monotonic() + STEP_S
    try:
        verdict, detail = "ok", step(session)
    except Skipped as reason:
        verdict, detail = "skipped", str(reason)
    except Failed as error:
        verdict, detail = "FAILED", str(error)
    session.deadline_s = time.monotonic() + CLEAN_UP_S
    with suppress(Failed):
        if verdict == "FAILED" and session.runs:
            log = session.run(*FFD, "logs", session.runs[-1]).stdout.decode(errors="replace")
            detail = "\n".join((detail, *log.splitlines()[-LOG_LINES:]))
        session.cancel_runs()
    print(f"{verdict:8}{name}: {textwrap.indent(detail, ' ' * 10).lstrip()}", flush=True)
    return verdict != "FAILED"


def isolate(home: Path, uses_stand_ins: bool) -> None:
    """Keep this process's commands away from the user's own daemon, settings and state."""
    for name in [name for name in os.environ if name.startswith("FFD_")]:
        del os.environ[name]
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"):
        os.environ[name] = tempfile.mkdtemp(dir=home)
    os.chdir(home)
    if uses_stand_ins:
        os.environ.pop("CUDA_VISIBLE_DEVICES", None)
        os.environ.update(StandInMachine(home, os.environ["PATH"]).env)


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev test-gpu", description=__doc__)
    parser.add_argument("--python", default="python3", help="a Python with PyTorch, for NCCL (default: python3)")
    parser.add_argument("--stand-ins", action="store_true", help="use the stand-ins even if there are GPUs")
    options = parser.parse_args()
    uses_stand_ins = options.stand_ins or not shutil.which("nvidia-smi")
    if uses_stand_ins and not shutil.which("cc"):
        parser.error("the stand-ins need a C compiler; install one as `cc`")
    python = shutil.which(options.python)
    if python is None:
        parser.error(f"cannot find {options.python}; give the path of a Python with --python")

    print(f"ffd {__version__}, Python {platform.python_version()}, {platform.platform()}")
    if uses_stand_ins:
        print("These are STAND-INS, not real GPUs.")
    with tempfile.TemporaryDirectory(prefix="ffd-gpu-", ignore_cleanup_errors=True) as directory:
        session = Session(Path(directory), os.path.abspath(python), uses_stand_ins)
        isolate(session.home, uses_stand_ins)
        print(*(f"{name}={os.environ.get(name, '(unset)')}" for name in ("CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER")))
        try:
            results = [run_step(session, "machine", Session.start)]
            if all(results):
                results += [run_step(session, name, check) for name, check in CHECKS.items()]
        finally:
            session.close()
    print("Not checked: lost GPUs, MIG, containers, Slurm, Kubernetes, and NCCL between machines.")
    if uses_stand_ins:
        print(NOT_SHOWN)
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
