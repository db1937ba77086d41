"""Measure the time from an edit in a 1,000-file project to the task's first log line, on a team daemon.

Each round edits a file, starts `ffd run` over TCP and waits for the line. The Python environment is warm. The baseline
is the same command for a workflow without `code` and `python`. CPU times cover the whole run, not only the first line.
"""

import os
import random
import resource
import socket
import statistics
import subprocess
import sys
import time
import zipfile
from pathlib import Path

import anyio

from bench.daemon import Daemon, daemon, scratch
from bench.table import show, verdict
from ffd.plugins.auth.tokens import add_token

FILES_COUNT, FILE_LINES, ROUNDS_COUNT = 1_000, 150, 7
MAIN = "import dependency\nprint('edit {}')\n"
WORKFLOWS = {
    "baseline": "tasks: {main: {command: [python3, -c, \"print('edit', ${{ params.edit }})\"]}}",
    "code": "code: .\ntasks: {main: {command: [python3, main.py], env: {PYTHONPATH: vendor}}}",
    "python": "code: .\ntasks: {main: {command: [python3, main.py], python: {requirements: requirements.txt}}}",
}


def write_project(root: Path) -> None:
    """Write about 5 MB of source files, and a wheel of the only requirement."""
    generator = random.Random(0)
    for number in range(FILES_COUNT):
        path = root / f"package_{number // 25}" / f"module_{number}.py"
        path.parent.mkdir(parents=True, exist_ok=True)
        lines = (f"value_{line} = compute({generator.getrandbits(40)})\n" for line in range(FILE_LINES))
        path.write_text("".join(lines))
    (root / "vendor").mkdir()
    (root / "vendor" / "dependency.py").touch()
    with zipfile.ZipFile(root / "vendor" / "dependency-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("dependency.py", "")
        wheel.writestr("dependency-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: dependency\nVersion: 1\n")
        wheel.writestr("dependency-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr("dependency-1.dist-info/RECORD", "")
    (root / "requirements.txt").write_text("--no-index\n--find-links vendor\ndependency\n")
    for name, text in WORKFLOWS.items():
        (root / f"{name}.yaml").write_text(f"params: {{edit: 0}}\n{text}\n")


def tasks_cpu_s(server: Daemon) -> float:
    """Return the CPU time of the finished tasks, which are the children of the daemon's process supervisor."""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            command = (process / "cmdline").read_text()
            if "supervisor" in command and str(server.state) in command:
                fields = (process / "stat").read_text().rpartition(")")[2].split()
                return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
        except OSError, UnicodeDecodeError:  # The process has exited, or is not ours.
            continue
    return 0.0


def edit_and_run(server: Daemon, root: Path, env: dict[str, str], name: str, edit: int) -> list[float]:
    """Return the seconds until the first log line, and the CPU seconds of the client, the daemon and the task."""

    def cpu_s() -> tuple[float, ...]:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]), server.cpu_s(), tasks_cpu_s(server)

    before, start = cpu_s(), time.perf_counter()
    (root / "main.py").write_text(MAIN.format(edit))
    command = [sys.executable, "-m", "ffd.cli.main", "run", f"{name}.yaml", "-p", f"edit={edit}"]
    with subprocess.Popen(command, cwd=root, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as run:
        assert run.stdout is not None
        is_seen = any(line == f"edit {edit}\n" for line in run.stdout)
        elapsed_s = time.perf_counter() - start
        _, errors = run.communicate()
    if not is_seen or run.returncode:
        raise RuntimeError(errors)
    return [elapsed_s, *(now - earlier for now, earlier in zip(cpu_s(), before, strict=True))]


async def measure(home: Path) -> dict[str, list[float]]:
    """Return the medians of `edit_and_run` for each workflow, without the round that builds the environment."""
    write_project(home / "project")
    token = add_token(home / "tokens.toml", "researcher", ["default"], False)
    (home / "ffd.toml").write_text(f'daemon.tokens_file = "{home}/tokens.toml"')
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"grpc://127.0.0.1:{listener.getsockname()[1]}"
    os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    env = {**os.environ, "FFD_ADDRESS": address, "FFD_TOKEN": token, "PYTHONPATH": str(Path(__file__).parents[1])}
    rounds: dict[str, list[list[float]]] = {name: [] for name in WORKFLOWS}
    async with daemon("--config", str(home / "ffd.toml"), "--listen", address, inside=str(home)) as server:
        for edit, name in enumerate([*WORKFLOWS] * (ROUNDS_COUNT + 1)):
            rounds[name].append(edit_and_run(server, home / "project", env, name, edit))
    return {name: [*map(statistics.median, zip(*each[1:], strict=True))] for name, each in rounds.items()}


def main() -> None:
    with scratch() as home:
        results = anyio.run(measure, Path(home))
    labels = {"baseline": "baseline: no code, no python", "code": "with code", "python": "with code and python"}
    rows = [
        (labels[name], f"{wall_s:.2f} s", "CPU: client {:.2f} s, daemon {:.2f} s, task {:.2f} s".format(*cpu_s))
        for name, (wall_s, *cpu_s) in results.items()
    ]
    elapsed_s = results["python"][0]
    show([*rows, ("edit to first log line", f"{elapsed_s:.2f} s", verdict(elapsed_s, 2, 1, less=True))])
