"""What a case of `features` works with: a daemon, its three kinds of clients, and a meter of CPU time."""

import http.client
import json
import os
import resource
import socket
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import chdir, closing, contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import anyio

from bench.daemon import Daemon, scratch
from bench.task_cost import process_cpu_s
from ffd.cli.main import main as command_line
from ffd.client.client import Client
from ffd.errors import FfdError
from ffd.plugins.auth.tokens import digest
from ffd.plugins.runtime.local.stops import descendants

READS_COUNT = 3
BATCH_COUNT = 500
FINISH_POLL_S = 0.2
QUIET_POLL_S = 0.05
QUIET_CPU_S = 0.002  # in one QUIET_POLL_S
QUIET_POLLS_COUNT = 100
VIRTUAL = ("--runtime", "virtual", "--pretend", "64x8:H100")


class Result(NamedTuple):
    """The CPU seconds of a feature and of its bare operation. The cost of a lookup should not depend on the size."""

    feature: str
    cpu_s: float
    bare: str
    bare_s: float
    is_lookup: bool = False

    @property
    def ratio(self) -> float:
        return self.cpu_s / max(self.bare_s, 1e-6)


class Case(NamedTuple):
    """A function that measures some features at a given size.

    Attributes:
        size: The large size.
        options: The options of the daemon.
        users_count: The number of users who get a token. See `token_of`.
    """

    run: Callable[[Harness, int], list[Result]]
    size: int
    options: Sequence[str] = ()
    users_count: int = 0

    @property
    def name(self) -> str:
        return self.run.__name__


class Harness:
    """A running daemon, with the project and the working directory of the current input."""

    def __init__(self, server: Daemon, directory: Path) -> None:
        self.server = server
        self._directory = directory

    @contextmanager
    def new_project(self, name: str) -> Iterator[None]:
        """Direct all clients to the project `name`, and enter an empty directory."""
        self.server.project = name
        (self._directory / name).mkdir()
        variables = {"FFD_ADDRESS": self.server.address, "FFD_PROJECT": name}
        with chdir(self._directory / name), mock.patch.dict(os.environ, variables):
            yield

    def ffd(self, *words: str) -> str:
        """Run an `ffd` command in this process, and return its output."""
        output = self._directory / "output"
        with output.open("w") as file, redirect_stdout(file), redirect_stderr(file):
            try:
                command_line.main(list(words))
            except SystemExit as end:
                code = end.code
        if code:
            raise RuntimeError(f"ffd {' '.join(words)} exited with {code}: {output.read_text()[-2000:]}")
        return output.read_text()

    def get(self, path: str) -> Any:
        """Request a path of the HTTP API, such as `workflows?limit=5`, and return the decoded response."""
        with closing(http.client.HTTPConnection("localhost")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.connect(self.server.address.removeprefix("unix:"))
            connection.request("GET", f"/api/v1/{path}&project={self.server.project}")
            response = connection.getresponse()
            body = response.read()
        if response.status != 200:
            raise RuntimeError(f"GET {path}: {body.decode()}")
        return json.loads(body)

    def call[T](self, function: Callable[[Client], Awaitable[T]], token: str = "") -> T:
        """Call `function` with a gRPC client."""

        async def connected() -> T:
            async with await Client.connect(self.server.address, project=self.server.project, token=token) as client:
                return await function(client)

        return anyio.run(connected)

    def submit(self, sources: Sequence[bytes], token: str = "") -> None:
        """Submit workflows in batches."""

        async def submit_all(client: Client) -> None:
            for start in range(0, len(sources), BATCH_COUNT):
                for result in await client.submit_many(sources[start : start + BATCH_COUNT]):
                    if isinstance(result, FfdError):
                        raise result

        self.call(submit_all, token)

    def finish(self, last_handle: str = "") -> None:
        """Wait until the run `last_handle` exists and all runs have ended. Raise an error if one has failed."""

        async def wait(client: Client) -> None:
            name = last_handle.rpartition(".")[0]
            while name and [run.handle for run in await client.list(name=name, limit=1)] != [last_handle]:
                await anyio.sleep(FINISH_POLL_S)
            while (await client.status()).workflow_count:
                await anyio.sleep(FINISH_POLL_S)
            for run in await client.list(states=("failed",), limit=1):
                raise RuntimeError(f"{run.handle} has failed: {run.cause}")

        self.call(wait)

    def cost_s(self, action: Callable[[], object], count: int = 1) -> float:
        """Return the mean CPU time of `count` calls of `action`, in all processes."""
        self._wait_until_quiet()
        before_s = _own_cpu_s() + self._daemon_cpu_s()
        for _ in range(count):
            action()
        return (_own_cpu_s() + self._daemon_cpu_s() - before_s) / count

    def read_s(self, action: Callable[[], object]) -> float:
        return self.cost_s(action, READS_COUNT)

    def _daemon_cpu_s(self) -> float:
        assert self.server.process is not None
        roots = [self.server.process.pid]
        if "virtual" not in self.server.args:
            roots += self._supervisor_pids()
        return sum(process_cpu_s(pid) for root in roots for pid in (root, *descendants(root)))

    def _supervisor_pids(self) -> list[int]:
        try:
            return [self.server.supervisor_pid()]
        except FileNotFoundError, ValueError:  # It has not started yet.
            return []

    def _wait_until_quiet(self) -> None:
        """Wait until the daemon has finished the work that the preparation of the input has left."""
        for _ in range(QUIET_POLLS_COUNT):
            before_s = self._daemon_cpu_s()
            time.sleep(QUIET_POLL_S)
            if self._daemon_cpu_s() - before_s < QUIET_CPU_S:
                return


def _own_cpu_s() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def bare_s(action: Callable[[], object], count: int = READS_COUNT) -> float:
    """Return the mean CPU time of `count` calls of `action`, in this process and its children."""
    before_s = _own_cpu_s()
    for _ in range(count):
        action()
    return (_own_cpu_s() - before_s) / count


def shell_s(script: str, count: int = READS_COUNT) -> float:
    """Return the mean CPU time of a shell script, whose output goes to a pipe."""
    command = ["bash", "-e", "-o", "pipefail", "-c", f"{{ {script}; }} | cat"]
    return bare_s(lambda: subprocess.run(command, stdout=subprocess.DEVNULL, check=True), count)


def token_of(user: int) -> str:
    return f"token-{user}"


def _write_settings(directory: Path, users_count: int) -> Path:
    settings = f"[limits]\nlog_bytes = {2 << 30}\n"
    if users_count:
        tokens = directory / "tokens.toml"
        entry = '[[token]]\nname = "user-{}"\nsha256 = "{}"\nprojects = ["*"]\n'
        tokens.write_text("".join(entry.format(user, digest(token_of(user))) for user in range(users_count)))
        tokens.chmod(0o600)
        settings += f'[daemon]\ntokens_file = "{tokens}"\n'
    path = directory / "ffd.toml"
    path.write_text(settings)
    return path


@contextmanager
def new_harness(case: Case) -> Iterator[Harness]:
    """Run a daemon for `case`, which truncates no log."""
    with scratch() as directory:
        state = Path(directory, "state")
        state.mkdir(mode=0o700)
        settings = _write_settings(Path(directory), case.users_count)
        server = Daemon(state, "--config", str(settings), *case.options)
        try:
            anyio.run(server.start)
            yield Harness(server, Path(directory))
        finally:
            server.stop()
