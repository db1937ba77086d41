"""A pytest plugin that runs `ffd` commands in processes that are forked from one that has already imported ffd.

`run_ffd("ls", env=env)` gives the same result as `subprocess.run` with `python -W error -m ffd.cli.main ls`, but saves
the second that the imports take. Start a new interpreter instead if a test needs a pipe, a terminal, a signal, or a
variable that Python reads at startup, such as PYTHONPATH.

This file is also the program of the fork server, which reads the name of one request directory from each line of its
standard input, and answers with the command's exit code.
"""

import faulthandler
import gc
import importlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path

TIMEOUT_S = 120  # in addition to the command's own --timeout
PRELOADED = (
    "anyio._backends._asyncio", "anyio._core._sockets", "ffd.cli.lifecycle.temporary", "ffd.cli.main",
    "ffd.cli.running.one_line.results", "ffd.cli.running.run", "ffd.daemon.app", "ffd.daemon.bootstrap",
    "ffd.compiler.source", "ffd.client.client", "ffd.views.explain.answers", "ffd.plugins.runtime.local.runtime",
    "ffd.plugins.store.sqlite.store",
)  # fmt: skip
SERVER_ENV = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}  # a copy from before any test changes it
idle_servers: list[subprocess.Popen[str]] = []


def run_ffd(
    *arguments: object,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    input: str | bytes = "",
    merges_stderr: bool = False,
) -> subprocess.CompletedProcess[str]:
    """Run a command and capture its output as text. With `merges_stderr`, all output goes to `stdout`."""
    argv = ["ffd", *map(str, arguments)]
    request = [argv, dict(os.environ if env is None else env), os.path.abspath(cwd or "."), merges_stderr]
    server = idle_servers.pop() if idle_servers else start_server()
    with tempfile.TemporaryDirectory(prefix="ffd-") as directory:
        for name, text in {"request": json.dumps(request), "stdin": input, "stdout": "", "stderr": ""}.items():
            Path(directory, name).write_bytes(os.fsencode(text))
        try:
            print(directory, file=server.stdin, flush=True)
            code = int(server.stdout.readline())
        except BaseException:
            os.killpg(server.pid, signal.SIGKILL)
            server.communicate()
            raise
        idle_servers.append(server)
        stdout, stderr = (Path(directory, name).read_text() for name in ("stdout", "stderr"))
    assert code >= 0, f"{argv} was killed by {signal.Signals(-code).name}:\n{stdout}{stderr}"
    return subprocess.CompletedProcess(argv, code, stdout, stderr)


def start_server() -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-W", "error", "-P", __file__],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=SERVER_ENV, cwd="/", process_group=0,
    )  # fmt: skip


def pytest_sessionfinish():
    while idle_servers:
        idle_servers.pop().communicate()


def serve() -> None:
    gc.disable()
    for module in PRELOADED:
        importlib.import_module(module)
    for command in sys.modules["ffd.cli.main"].COMMANDS.values():
        if command.target.startswith(("running.", "viewing.")):
            importlib.import_module(f"ffd.cli.{command.target.partition(':')[0]}")
    gc.freeze()
    gc.enable()
    for line in sys.stdin:
        if not (pid := os.fork()):
            become_command(Path(line.rstrip("\n")))
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)


def become_command(directory: Path) -> None:
    """Take on the request's arguments, environment and files, run the command and exit."""
    sys.argv, env, cwd, merges_stderr = json.loads((directory / "request").read_text())
    for fd, name in enumerate(("stdin", "stdout", "stdout" if merges_stderr else "stderr")):
        with open(directory / name, "ab" if fd else "rb") as file:
            os.dup2(file.fileno(), fd)
    sys.stdout.reconfigure(line_buffering=merges_stderr)  # keeps the order of the lines
    os.environ.clear()
    os.environ.update(env)
    os.chdir(cwd)
    time.tzset()
    tempfile.tempdir = None
    faulthandler.enable(2)  # A command that crashes or hangs shows where.
    faulthandler.register(signal.SIGALRM, 2, chain=True)
    own_timeout = re.search(r" --timeout (\d+)s\b", " ".join(sys.argv))
    signal.alarm(TIMEOUT_S + (int(own_timeout[1]) if own_timeout else 0))
    sys.modules["ffd.cli.main"].main()


if __name__ == "__main__":
    serve()
