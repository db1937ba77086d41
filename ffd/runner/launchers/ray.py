"""Run a Ray cluster with one node in each replica (`launcher: ray`).

The leader starts the head, and only then tells the workers its address. A probe, which is a small Ray driver, waits
until all nodes are alive, and then watches them. Every port is chosen by the operating system and every node has its
own directory, so clusters can share a machine. `ray stop` is never used, because it stops all of them.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, NoReturn

from ffd.portable.gang_variables import RAY_SETTINGS, RAY_VARIABLES
from ffd.portable.process_tree import read_processes, without_data_loaders
from ffd.runner.launchers.rendezvous import Connection, Message, sign
from ffd.runner.launchers.replica import (
    LOOPBACK,
    MARK,
    SPARED,
    LauncherError,
    Replica,
    first_of,
    marked_processes,
    own_session,
    socket_directory,
)

POLL_S = 0.1
LOG_TAIL_BYTES = 4096
LOGS = ("ray/session_latest/logs/gcs_server.err", "ray/session_latest/logs/raylet.err", "log")  # shown after a failure
START_FLAGS = (
    "--block", "--disable-usage-stats", "--min-worker-port=0", "--max-worker-port=0", "--dashboard-agent-listen-port=0"
)  # fmt: skip
HEAD_FLAGS = ("--head", "--port=0", "--include-dashboard=false")
# With the value 0, Ray's drivers use the loopback address. Despite its name, this applies to Linux too.
CLUSTER_VARIABLE = "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"

# Both programs run in Ray's own Python. They end when the launcher does, which closes their standard input.
_PRELUDE = """import os, sys, threading
sys.path[:] = filter(None, sys.path)
def end_with_launcher(launcher):
    os.read(launcher, 1)
    os.killpg(0, 9)
threading.Thread(target=end_with_launcher, args=[os.dup(0)], daemon=True).start()
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
"""
# This is the `ray` command, with three changes that have no flag:
# * It keeps the address 127.0.0.1, with which Ray listens on no other interface, instead of using the machine's.
# * It leaves out Ray Client, whose port is fixed.
# * It leaves out the API server. Without the dashboard, that only reports usage: even if reports are disabled, it
#   queries the clouds' metadata addresses and then tells Ray's makers that they are disabled.
NODE = f"""{_PRELUDE}
from ray._private import node, ray_constants, services
from ray.scripts.scripts import main
ray_constants.ENABLE_RAY_CLUSTER, services.resolve_ip_for_localhost = True, lambda host: host
node.Node.start_api_server = lambda *arguments, **options: None
def before_start(parameters, is_head):
    parameters.ray_client_server_port = None
    del os.environ["RAY_START_HOOK"]
os.environ["RAY_START_HOOK"] = "__main__.before_start"
main()
"""
PROBE = f"""{_PRELUDE}
report = os.dup(1)
os.dup2(2, 1)
import time, ray
ray.init(log_to_driver=False, logging_level="error")
is_complete = False
while True:
    nodes = ray.nodes()
    for node in nodes:
        if not node["Alive"]:
            os.write(report, ("Ray has lost its node %s\\n" % node["NodeName"]).encode())
    if not is_complete and len(nodes) >= int(sys.argv[1]):
        is_complete = os.write(report, b"complete\\n")
    time.sleep(2 if is_complete else 0.2)
"""


class Ray:
    """The Ray node of one replica, which `main` drives.

    The leader, which is the first replica, enters `leading` and calls `start`. While the program runs, it awaits
    `wait_for_failure`. Every other replica only calls `work`. `key` is the leader's random secret, from which all
    nodes derive Ray's token.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica, self._python = replica, _find_python()
        self._stack = AsyncExitStack()
        self._directory = ""
        self._mark = secrets.token_hex(8)  # in the environment of the program's processes, so `interrupt` finds them

    @asynccontextmanager
    async def leading(self) -> AsyncIterator[None]:
        """Create the node's directory. At the end, kill its processes and delete its files. `work` uses this too."""
        async with self._stack:
            self._directory = self._stack.enter_context(socket_directory())
            yield

    async def start(self, workers: Mapping[int, Connection], key: str, command: Sequence[str]) -> dict[str, Any]:
        """Start the cluster, wait until it is complete, and return the program's arguments for `start_process`."""
        env = self._env(key)
        self._node = await self._start_node(HEAD_FLAGS, env)
        env["RAY_ADDRESS"] = await first_of(self._read_address(), self._fail_with(self._node))
        for worker in workers.values():
            worker.send(address=env["RAY_ADDRESS"])
        self._probe = await self._run(PROBE, [str(self._replica.nodes_count)], env, has_report=True)
        if (report := await self.wait_for_failure()) != "complete":
            raise LauncherError(report)
        return {"command": command, "env": {**env, MARK: self._mark}}

    def pass_on(self, number: int, program: asyncio.subprocess.Process | None, has_reached_group: bool) -> None:
        """Pass a signal on to the program, unless it has got it as a member of the launcher's process group."""
        if program is not None and not has_reached_group:
            program.send_signal(number)

    def interrupt(self, program: asyncio.subprocess.Process) -> None:
        """Ask the program to stop, although this replica has got no signal. A script would not tell its commands."""
        marked = read_processes(pid for pid, _ in marked_processes(self._mark))
        for pid in {program.pid, *(process.pid for process in without_data_loaders(marked))}:
            with suppress(OSError):
                os.kill(pid, signal.SIGTERM)

    async def wait_for_failure(self) -> str:
        """Return the probe's next report, or an error message if the head or the probe has ended.

        The report "complete", which `start` awaits, means that all nodes have joined. Any other describes a failure.
        """
        assert self._probe.stdout is not None
        report = await first_of(self._node.wait(), self._probe.stdout.readline())
        if report and isinstance(report, bytes):
            return report.decode(errors="replace").strip()
        return self._describe_end()

    def on_message(self, message: Message) -> None:
        """Ignore the message, because workers have nothing to report."""

    async def work(self, leader: Connection, key: str) -> Message:
        """Run a node until the leader's last message, and return that message."""
        if "address" not in (message := await leader.receive()):
            return message
        async with self.leading():
            node = await self._start_node([f"--address={message['address']}"], self._env(key))
            last: Message = await first_of(leader.receive(), self._fail_with(node))
        return last

    def _env(self, key: str) -> dict[str, str]:
        """Return the variables of the node and the program. The task's `env` may choose another authentication."""
        inherited = {name: value for name, value in os.environ.items() if name not in RAY_VARIABLES}
        # SPT_NOENV stops setproctitle from overwriting the environment, by which ffd finds a task's processes.
        env = {"RAY_AUTH_MODE": "token", "SPT_NOENV": "1", **inherited, **RAY_SETTINGS}
        env["RAY_TMPDIR"] = self._directory
        if "RAY_AUTH_TOKEN_PATH" not in env:
            env.setdefault("RAY_AUTH_TOKEN", sign(key, "ray"))
        if self._replica.host == LOOPBACK:
            env[CLUSTER_VARIABLE] = "0"
        return env

    async def _start_node(self, flags: Sequence[str], env: dict[str, str]) -> asyncio.subprocess.Process:
        replica = self._replica
        os.mkdir(directory := f"{self._directory}/ray")
        arguments = ["start", *START_FLAGS, *flags, f"--node-ip-address={replica.host}", f"--temp-dir={directory}"]
        arguments += [f"--node-name=rank-{replica.leader_rank + replica.node}", f"--num-gpus={replica.gpus_count}"]
        arguments += [f"--num-cpus={replica.cpus_count}"] if replica.cpus_count else []
        return await self._run(NODE, arguments, env)

    async def _run(
        self, source: str, arguments: Sequence[str], env: dict[str, str], has_report: bool = False
    ) -> asyncio.subprocess.Process:
        """Start the probe (`has_report`) or a node. A node's warnings go to the task's log, and its banner does not."""
        with open(f"{self._directory}/log", "ab") as log:
            stdout, stderr = (subprocess.PIPE, log) if has_report else (log, None)
            streams = {"stdin": subprocess.PIPE, "stdout": stdout, "stderr": stderr}
            command = [self._python, "-c", source, *arguments]
            return await self._stack.enter_async_context(own_session(command, env={**env, **SPARED}, **streams))

    async def _read_address(self) -> str:
        """Wait for the file that `ray start` writes once the head is completely up."""
        while True:
            with suppress(FileNotFoundError), open(f"{self._directory}/ray/ray_current_cluster") as file:
                if address := file.read().strip():
                    return address
            await asyncio.sleep(POLL_S)

    async def _fail_with(self, node: asyncio.subprocess.Process) -> NoReturn:
        await node.wait()
        raise LauncherError(self._describe_end())

    def _describe_end(self) -> str:
        """Copy the end of Ray's own output to the task's log, and return the error message."""
        for name in LOGS:
            with suppress(FileNotFoundError), open(f"{self._directory}/{name}", "rb") as log:
                log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_TAIL_BYTES))
                if text := log.read().decode(errors="replace").rstrip():
                    print(text, file=sys.stderr)
        rank = self._replica.leader_rank + self._replica.node
        return f"Ray ended unexpectedly on rank {rank}; see the log of that rank for Ray's output"


def _find_python() -> str:
    """Return the interpreter of the `ray` command, which is named in its first line or is on the PATH."""
    command = shutil.which("ray")
    if command is None:
        raise LauncherError(
            "`launcher: ray` needs Ray, but the command ray was not found on the task's PATH; "
            "add ray to the task's `python` packages, or install it in the image"
        )
    with open(command, "rb") as file:
        interpreter = os.fsdecode(file.readline(4096).strip().removeprefix(b"#!"))
    candidates = (interpreter, f"{os.path.dirname(os.path.realpath(command))}/python3")
    usable = (each for each in candidates if os.path.basename(each).startswith("python") and os.access(each, os.X_OK))
    return next(usable, "python3")
