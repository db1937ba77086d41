"""Compare the start of `ffd ls` from the single executable with a pip installation of the same wheel.

Run `./dev binary` first. The two commands alternate, so that changes in the machine's speed affect both.
"""

import os
import resource
import subprocess
import sys
import time
from pathlib import Path
from statistics import median

import anyio

from bench.daemon import daemon, scratch
from bench.table import show, verdict

ROOT = Path(__file__).resolve().parents[1]
EXECUTABLE = ROOT / "dist/ffd"
ROUNDS = 30


def measure(command: list[str], env: dict[str, str]) -> tuple[float, float]:
    """Run a command and return its elapsed time and its CPU time, in milliseconds."""
    before, start_s = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    subprocess.run(command, env=env, check=True, capture_output=True)
    took_s, after = time.perf_counter() - start_s, resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * took_s, 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


async def compare(directory: str, wheel: Path) -> None:
    pip_env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    install = [f"{directory}/venv/bin/pip", "install", "--quiet", "-c", str(ROOT / "constraints.txt"), str(wheel)]
    for command in ([sys.executable, "-m", "venv", f"{directory}/venv"], install):
        subprocess.run(command, env=pip_env, check=True)

    env = {"HOME": directory, "PATH": os.defpath}
    unpack_ms, unpack_cpu_ms = measure([str(EXECUTABLE), "--version"], env)
    unpacked_bytes = sum(path.stat().st_size for path in Path(directory, ".local").rglob("*"))
    async with daemon(inside=directory) as server:
        programs = (str(EXECUTABLE), f"{directory}/venv/bin/ffd")
        rounds = [[measure([ffd, "ls", "--address", server.address], env) for ffd in programs] for _ in range(ROUNDS)]

    rows = []
    for index, label in enumerate(("elapsed", "CPU")):
        bundled, installed = (median(pair[side][index] for pair in rounds) for side in (0, 1))
        ratio = bundled / installed
        rows += [
            (f"ffd ls, median {label} time", f"{bundled:.0f} ms", ""),
            ("  baseline: pip installation", f"{installed:.0f} ms", ""),
            ("  ratio", f"{ratio:.2f}", verdict(ratio, 1.3, 1.1, less=True)),
        ]
    rows += [
        ("first run, which unpacks", f"{unpack_ms / 1000:.1f} s", f"{unpack_cpu_ms / 1000:.1f} s of CPU time"),
        ("file size", f"{EXECUTABLE.stat().st_size / 1e6:.0f} MB", f"{unpacked_bytes / 1e6:.0f} MB unpacked"),
    ]
    show(rows)


def main() -> None:
    tag = f"cp{sys.version_info.major}{sys.version_info.minor}"
    wheels = list(ROOT.glob(f".compiled/*-{tag}-*.whl"))
    if not EXECUTABLE.exists() or not wheels:
        print("skipped: run `./dev binary`, and then `./dev bench executable`")
        return
    with scratch() as directory:
        anyio.run(compare, directory, wheels[0])
