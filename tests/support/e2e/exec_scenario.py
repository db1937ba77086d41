"""Use `ffd exec` and `ffd port-forward` as a user would. The same checks run on the local runtime and on real nodes."""

import json
import os
import random
import re
import select
import signal
import socket
import sys
import termios
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any

import anyio

import ffd
from ffd.errors import Refusal
from support.e2e.harness import RealDaemon

WAIT_S = 120
SERVER = """
import socket
server = socket.create_server(("127.0.0.1", 0))
print("port", server.getsockname()[1], flush=True)
while True:
    with server.accept()[0] as link, link.makefile("rb") as file:
        link.sendall(file.readline().upper() * 100_000)
"""
TASK = {
    "run": "python3 -m server",
    "gang": 2,
    "metrics": {"regex": r"loss (?P<loss>\S+)"},  # Its reader starts before the program, with other variables.
    "env": {"TEXT": "it's\n $(two) lines", "PATH": "/opt/bin:$PATH"},
    "artifacts": {"out": {"path": "server.py", "store": True}},
}
CONTEXT = 'cd /; python3 -c "import os, importlib.util as u; print(u.find_spec(\'server\').origin)"; cd "$OLDPWD"'
CONTEXT += '; echo "$PWD/server.py"; echo "$FFD_ARTIFACT_out"; echo "$FFD_RANK ${PATH%%:*} $TEXT" >&2; exit 3'
# Start a plain child and one without variables, which both ignore the end of their input and output.
SLEEPERS = "trap '' HUP TERM; sleep 601 & a=$!; env -i sleep 601 & echo $a $! >>pids; echo started; wait"
NO_SLEEPERS = "for pid in $(cat pids); do while grep -qs 601 /proc/$pid/cmdline; do sleep 0.1; done; done; wc -w <pids"


class Cli:
    def __init__(self, address: str, env: dict[str, str] | None = None) -> None:
        self._prefix = [sys.executable, "-m", "ffd.cli.main", "--address", address]
        self._env = env

    def start(self, *args: str, **files: Any) -> Popen[bytes]:
        options = {"stdin": PIPE, "stdout": PIPE, "stderr": PIPE, "env": self._env, **files}
        return Popen([*self._prefix, *args], **options)

    def run(self, *args: str, stdin: bytes = b"") -> tuple[int, bytes, str]:
        return finish(self.start(*args), stdin)

    def start_sleepers(self) -> Popen[bytes]:
        process = self.start("exec", "hung", "--", "sh", "-c", SLEEPERS)
        assert process.stdout.readline() == b"started\n", finish(process)
        return process


def finish(process: Popen[bytes], stdin: bytes = b"") -> tuple[int, bytes, str]:
    stdout, stderr = process.communicate(stdin, WAIT_S)
    return process.returncode, stdout, stderr.decode()


def check_exec_and_port_forward(
    daemon: RealDaemon, project: Path, allow: Callable[[], object] | None = None, proxy: str = ""
) -> None:
    """Run all checks, through the address `proxy` if it is given.

    If there is an `allow` function, the runtime must refuse until it has been called.
    """
    address = proxy or daemon.address
    project.mkdir()
    (project / "server.py").write_text(SERVER)
    (project / "hung.json").write_text(json.dumps({"name": "hung", "code": ".", "tasks": {"train": TASK}}))
    run, cli = ffd.connect(address).submit(project / "hung.json"), Cli(address)
    try:
        port = anyio.run(wait_for_port, daemon)
        if allow:
            code, _, error = cli.run("exec", "hung", "--", "true")
            assert code == 4 and "pods/exec" in error and "config/kubernetes/exec" in error, error
            allow()
        check_context(cli)
        check_transfer(cli, 40_000_000 if proxy else 100_000_000)
        check_terminal(cli)
        check_lifetimes(cli, daemon, port, run.cancel)
    finally:
        with suppress(Refusal):  # It has already ended.
            run.cancel()
        run.wait(WAIT_S)


async def wait_for_port(daemon: RealDaemon) -> int:
    """Return the port of rank 1, once both ranks listen."""
    logs = [b"", b""]  # a line can arrive in several pieces
    with anyio.fail_after(WAIT_S):
        async with daemon.client() as client:
            async for batch in client.follow_log("hung"):
                for each in batch.lines:
                    logs[each.rank] += each.data
                ports = [re.search(rb"port (\d+)\n", log) for log in logs]
                if all(ports):
                    return int(ports[1][1])
    raise AssertionError("the task ended")


def check_context(cli: Cli) -> None:
    code, stdout, stderr = cli.run("exec", "hung/train", "--rank", "1", "--", "sh", "-c", CONTEXT)
    assert (code, stderr) == (3, f"1 /opt/bin {TASK['env']['TEXT']}\n"), (code, stdout, stderr)
    assert len(stdout.split()) == 3 and len(set(stdout.split())) == 1, stdout
    code, stdout, stderr = cli.run("exec", "hung", "--all", "--", "sh", "-c", "cat; printf r$FFD_RANK; exit $FFD_RANK")
    assert (code, sorted(stdout.splitlines()), stderr) == (1, [b"0: r0", b"1: r1"], "rank 1: exit code 1\n")


def check_transfer(cli: Cli, size: int) -> None:
    """Pass `size` bytes through `cat`. While nobody reads the output, the input must come to a halt."""
    data = random.Random(1).randbytes(size)
    process = cli.start("exec", "hung", "--", "cat")
    assert process.stdin and process.stdout
    writer = threading.Thread(target=lambda: (process.stdin.write(data), process.stdin.close()))
    writer.start()
    assert select.select([process.stdout], [], [], WAIT_S)[0]
    writer.join(1)
    assert writer.is_alive()
    assert process.stdout.read() == data, process.stderr.read()
    with process:
        assert process.wait(WAIT_S) == 0


def check_terminal(cli: Cli) -> None:
    ours, theirs = os.openpty()
    termios.tcsetwinsize(ours, (30, 100))
    modes = termios.tcgetattr(theirs)
    process = cli.start("exec", "hung", stdin=theirs, stdout=theirs, start_new_session=True)

    def type_and_expect(keys: str, expected: bytes) -> None:
        os.write(ours, keys.encode())
        screen = b""
        while expected not in screen:
            assert select.select([ours], [], [], WAIT_S)[0], screen
            screen += os.read(ours, 4096)

    type_and_expect('echo "size=$(stty size)"\n', b"size=30 100")
    termios.tcsetwinsize(ours, (40, 120))
    process.send_signal(signal.SIGWINCH)
    type_and_expect("until stty size | grep '40 12[0]'; do sleep 0.1; done\r", b"40 120")
    type_and_expect("sh -c 'echo $((6 * 7))=; exec sleep 600'\r", b"42=")
    type_and_expect("\x03", b"\n")
    os.write(ours, b"exit 5\r")
    with process:
        assert process.wait(WAIT_S) == 5 and termios.tcgetattr(theirs) == modes
    os.close(ours)
    os.close(theirs)


def check_lifetimes(cli: Cli, daemon: RealDaemon, port: int, cancel: Callable[[], object]) -> None:
    """Kill a client, then the daemon, and then the task. Commands end each time, but forwarding only with the task."""
    forwarder = cli.start("port-forward", "hung/train.1", f":{port}")
    line = forwarder.stdout.readline().decode()
    assert line.endswith(f" to port {port} of hung.1/train\n"), (line, finish(forwarder))

    def check_forwarding() -> None:
        with socket.create_connection(("127.0.0.1", int(line.split()[1].split(":")[1])), WAIT_S) as link:
            link.sendall(b"hello\n")
            with link.makefile("rb") as file:
                assert file.read() == b"HELLO\n" * 100_000

    check_forwarding()
    killed, orphaned = cli.start_sleepers(), cli.start_sleepers()
    killed.kill()
    finish(killed)
    assert cli.run("exec", "hung", "--", "sh", "-c", NO_SLEEPERS.replace("cat", "head -n 1"))[0] == 0
    daemon.kill()
    code, _, error = finish(orphaned)
    assert code == 5 and "the command was not repeated" in error, error
    anyio.run(daemon.start)
    check_forwarding()
    assert cli.run("exec", "hung", "--", "sh", "-c", NO_SLEEPERS) == (0, b"4\n", "")
    last = cli.start_sleepers()
    cancel()
    assert finish(last) == (7, b"", "error: the task ended, so the command was killed\n")
    code, stdout, error = finish(forwarder)
    ended = code, stdout, re.sub(r"waiting for up to .*\n", "", error)  # printed if the restart took over two seconds
    assert ended == (0, b"", "stopped forwarding: hung.1/train has finished (cancelled)\n"), ended
