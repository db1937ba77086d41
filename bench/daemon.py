"""Run a daemon subprocess with its own state directory and socket, for benchmarks that use the public client."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import anyio

from ffd.client.client import Client
from ffd.core.pages import EventPage
from ffd.errors import FfdError
from ffd.plugins.runtime.local.supervisor import LOCK

WARMUP_PAUSE_S = 1.0  # Idle time after a warm-up run, during which the daemon preallocates files.


class Daemon:
    """A daemon process that uses the directory `state`. It can be started and killed repeatedly."""

    def __init__(self, state: Path, *args: str) -> None:
        self.state = state
        self.address = f"unix:{state}/bench.sock"
        self.args = args
        self.project = ""  # The project of `client`.
        self.module = "ffd.cli.main"
        self.executable = ""  # The `ffd` command of another release, to run in place of `module`.
        self.process: subprocess.Popen[bytes] | None = None

    def spawn(self) -> None:
        program = [self.executable] if self.executable else [sys.executable, "-m", self.module]
        command = [*program, "daemon", "run", "--state", str(self.state)]
        with (self.state / "daemon.err").open("ab") as err:
            self.process = subprocess.Popen([*command, "--listen", self.address, *self.args], stderr=err, stdout=err)

    async def start(self) -> None:
        self.spawn()
        await self.ready()

    async def ready(self) -> None:
        """Wait until the daemon responds and has become the leader."""
        with anyio.fail_after(120):
            while True:
                if self.process is not None and self.process.poll() is not None:
                    raise RuntimeError((self.state / "daemon.err").read_text()[-4000:])
                try:
                    async with self.client() as client:
                        if (await client.status()).role == "leader":
                            return
                except FfdError:  # Errors are expected during startup.
                    pass
                await anyio.sleep(0.01)

    @asynccontextmanager
    async def client(self) -> AsyncIterator[Client]:
        async with await Client.connect(self.address, project=self.project) as client:
            yield client

    def kill(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        if self.process is not None and self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            self.process.wait(60)

    def rss_bytes(self) -> int:
        assert self.process is not None
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def supervisor_pid(self) -> int:
        """Return the PID of the local runtime's process supervisor, which is not a child of the daemon."""
        return int((self.state / "runs" / LOCK).read_text())

    def cpu_s(self) -> float:
        assert self.process is not None
        return own_cpu_s(self.process.pid)


def own_cpu_s(pid: int) -> float:
    """Return the CPU time of a process without its children. Unlike /proc, this does not round it to 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)  # the clock ID that clock_getcpuclockid(3) returns


def scratch() -> tempfile.TemporaryDirectory[str]:
    """Create a temporary directory to share between all rounds of a benchmark.

    Avoid cleaning up between rounds. On ext4 without a journal, deleting many files slows file creation for minutes.
    """
    return tempfile.TemporaryDirectory(prefix="ffd-bench-", ignore_cleanup_errors=True)


@asynccontextmanager
async def daemon(*args: str, inside: str | None = None) -> AsyncIterator[Daemon]:
    """Run a daemon in a new state directory for the duration of the context.

    If `inside` is given, the state directory is created there and the caller must delete it. Otherwise it is deleted on
    exit.
    """
    with scratch() if inside is None else nullcontext(tempfile.mkdtemp(dir=inside)) as directory:
        server = Daemon(Path(directory), *args)
        try:
            await server.start()
            yield server
        finally:
            server.stop()


def document(name: str, tasks: dict[str, Any], **fields: Any) -> bytes:
    return json.dumps({"name": name, "tasks": tasks, **fields}).encode()


async def follow(client: Client, token: str, until: int) -> list[EventPage]:
    """Collect the events after `token` until the number of finished workflows reaches `until`."""
    events: list[EventPage] = []
    async for page in client.watch("", token=token):
        if page.gap:
            raise RuntimeError("the watch fell behind: raise limits.watch_backlog_count for this benchmark")
        events.extend(page.events)
        until -= sum(event.kind == "WorkflowEnded" for event in page.events)
        if until <= 0:
            return events
    return events


async def until_idle(client: Client, token: str) -> None:
    """Wait until all workflows have finished.

    Events only trigger a new status check, so gaps in the event stream are harmless.
    """
    while (await client.status()).workflow_count:
        async for page in client.watch("", token=token):
            if page.gap or any(event.kind == "WorkflowEnded" for event in page.events):
                break
        token = ""
