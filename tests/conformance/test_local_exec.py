"""Commands and connections in replicas of the local runtime, with real processes."""

import asyncio
import os
import resource
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import anyio
import pytest
from support.conformance.runtime_worlds import A, LocalWorld, launch_of

from ffd.core.reports import ReplicaExited, ReplicaStarted
from ffd.errors import Refusal
from ffd.plugins.replica_access import Command, Output, Process, TerminalSize
from ffd.plugins.runtime.local.runtime import LocalRuntime

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
    pytest.mark.process,
    pytest.mark.slow,
]

# Prints the PIDs of a plain child, and of one that has left its session, its parent and its variables.
DETACH = "sleep 600 & echo $! $(env -i setsid sleep 600 >/dev/null 2>&1 & echo $!)"
ECHO_SERVER = """
import socket
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
link = server.accept()[0]
link.sendall(link.makefile("rb").read().upper())
"""
FOREIGN_SERVER = """
import signal, socket
server = socket.socket()
server.setsockopt(socket.IPPROTO_IP, 15, 1)  # IP_FREEBIND
server.bind(("203.0.113.9", 0))  # reserved for documentation
server.listen()
print(server.getsockname()[1], flush=True)
signal.pause()
"""


@asynccontextmanager
async def running(directory: Path, **fields: object) -> AsyncIterator[LocalRuntime]:
    """Provide a runtime in which the two replicas of the attempt `A` are running."""
    runtime = await LocalWorld(directory).open()
    try:
        await runtime.launch(launch_of(A, 2, argv=("sleep", "600"), **fields), dict)
        await reported(runtime, ReplicaStarted)
        yield runtime
    finally:
        await runtime.stop(A, 2, 0, "test")
        await runtime.close()


async def reported(runtime: LocalRuntime, kind: type) -> None:
    ranks = set()
    async for reports in runtime.watch():
        ranks |= {report.rank for report in reports if isinstance(report, kind)}
        if len(ranks) == 2:
            return


async def finish(process: Process) -> Output:
    stdout = stderr = b""
    while True:
        output = await process.read()
        stdout, stderr = stdout + output.stdout, stderr + output.stderr
        if output.exit_code is not None:
            return Output(stdout, stderr, output.exit_code)


def shell(script: str, terminal: TerminalSize | None = None) -> Command:
    return Command(("sh", "-c", script), terminal, "vt100")


def alive(pids: bytes) -> list[bytes]:
    assert len(pids.split()) == 2
    return [pid for pid in pids.split() if Path(f"/proc/{int(pid)}").exists()]


async def test_a_command_has_the_context_of_its_replica_and_returns_its_status(tmp_path: Path) -> None:
    expected = {
        shell('echo "$PWD $FFD_RANK $TEXT"; cat >&2; exit 3'): Output(f"{tmp_path} 1 a\n'b\n".encode(), b"input", 3),
        shell("kill -TERM $$"): Output(exit_code=143),
        Command(("missing",)): Output(b"", b"ffd: cannot run missing: No such file or directory\n", 127),
        Command(("/",)): Output(b"", b"ffd: cannot run /: Permission denied\n", 126),
    }
    async with running(tmp_path, workdir=str(tmp_path), env={"TEXT": "a\n'b"}) as runtime:
        for command, output in expected.items():
            async with runtime.exec(A, 1, command) as process:
                await process.write(b"input")
                await process.close_input()
                assert await finish(process) == output
        with pytest.raises(Refusal, match="rank 2 is not running"):
            runtime.exec(A, 2, shell("true"))


async def test_a_terminal_can_be_resized_and_interrupted(tmp_path: Path) -> None:
    command = shell("stty -echo; echo $TERM $(stty size); read _; stty size; exec cat", TerminalSize(24, 80))
    async with running(tmp_path) as runtime, runtime.exec(A, 0, command) as process:
        assert (await process.read()).stdout.strip() == b"vt100 24 80"
        await process.resize(TerminalSize(50, 132))
        await process.write(b"\r")
        while b"50 132" not in (await process.read()).stdout:
            pass
        await process.write(b"\x03")
        assert (await finish(process)).exit_code == 130


async def test_a_write_waits_while_nobody_reads_the_output(tmp_path: Path) -> None:
    async with running(tmp_path) as runtime, runtime.exec(A, 0, Command(("cat",))) as process:
        with anyio.move_on_after(0.2) as scope:
            await process.write(bytes(4 << 20))
        assert scope.cancelled_caught


async def test_no_process_outlives_the_command_the_session_or_the_replica(tmp_path: Path) -> None:
    async with running(tmp_path) as runtime:
        async with runtime.exec(A, 0, shell(DETACH)) as process:
            assert not alive((await finish(process)).stdout)
        async with runtime.exec(A, 0, shell(f"{DETACH}; wait")) as process:
            pids = (await process.read()).stdout
            assert len(alive(pids)) == 2
        assert not alive(pids)
        async with runtime.exec(A, 0, shell(f"{DETACH}; wait")) as process:
            pids = (await process.read()).stdout
            await runtime.stop(A, 2, 10_000, "test")
            await reported(runtime, ReplicaExited)
            with pytest.raises(Refusal, match="the task ended"):
                await process.read()
            assert not alive(pids)


async def test_a_connection_reaches_only_a_port_of_its_own_replica(tmp_path: Path) -> None:
    server = Command((sys.executable, "-S", "-c", ECHO_SERVER))
    async with running(tmp_path) as runtime, runtime.exec(A, 0, server) as process:
        port = int((await process.read()).stdout)
        with socket.create_server(("127.0.0.1", 0)) as other:
            for rank, refused in ((0, other.getsockname()[1]), (1, port)):
                with pytest.raises(Refusal, match=f"not listening on port {refused}"):
                    await runtime.connect(A, rank, refused).__aenter__()
        async with runtime.connect(A, 0, port) as connection:
            await connection.write(b"hello")
            await connection.close_input()
            assert [await connection.read(), await connection.read()] == [b"HELLO", b""]


async def test_a_listener_on_another_machines_address_is_not_connected_to(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def forbid(link: socket.socket, address: object) -> None:
        pytest.fail(f"tried to connect to {address}")

    server = Command((sys.executable, "-S", "-c", FOREIGN_SERVER))
    async with running(tmp_path) as runtime, runtime.exec(A, 0, server) as process:
        port = int((await process.read()).stdout)
        with monkeypatch.context() as patch, pytest.raises(Refusal, match="not listening"):
            patch.setattr(type(asyncio.get_running_loop()), "sock_connect", staticmethod(forbid))
            await runtime.connect(A, 0, port).__aenter__()


async def test_a_server_that_has_lost_its_variables_can_be_reached(tmp_path: Path) -> None:
    server = Command(("sh", "-c", 'env -i "$@"; true', "sh", sys.executable, "-S", "-c", ECHO_SERVER))
    async with running(tmp_path) as runtime, runtime.exec(A, 0, server) as process:
        port = int((await process.read()).stdout)
        async with runtime.connect(A, 0, port) as connection:
            await connection.write(b"hello")
            await connection.close_input()
            assert await connection.read() == b"HELLO"


async def test_a_daemon_with_over_1024_open_files_can_run_a_command(tmp_path: Path) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    async with running(tmp_path) as runtime:
        with ExitStack() as files:
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2048), hard))
            files.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
            while (fd := os.open(os.devnull, os.O_RDONLY)) < 1024:
                files.callback(os.close, fd)
            files.callback(os.close, fd)
            async with runtime.exec(A, 0, shell("echo hello")) as process:
                assert await finish(process) == Output(b"hello\n", b"", 0)
