"""Reach tasks with the real OpenSSH client. The same checks run on the local runtime, Slurm and real nodes."""

import hashlib
import json
import os
import random
import select
import shlex
import shutil
import signal
import socket
import struct
import sys
import termios
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any

import pytest

from support.e2e.exec_scenario import NO_SLEEPERS, SLEEPERS, WAIT_S, Cli, finish
from support.servers.lifecycle import free_ports
from support.waiting import eventually

SFTP_SERVER = "/usr/lib/openssh/sftp-server"
needs_openssh = pytest.mark.skipif(
    sys.platform != "linux" or not all(map(shutil.which, ("ssh", "scp", "rsync", "git", SFTP_SERVER))),
    reason="needs Linux, and the packages openssh-client, openssh-sftp-server, rsync and git",
)
FFD = (sys.executable, "-m", "ffd.cli.main")
HOST = "box.1.work.ffd"
TASK = {"command": ["sleep", "3000"], "env": {"TEXT": "it's $(two) words", "LANG": "C"}}
PER_COMMAND = (b"FFD_EXEC_ID=", b"SHLVL=", b"_=")  # variables that differ between any two commands
TRANSFER_BYTES = 160_000_000
IDLE_S = 20
# Like an editor's server, this starts in the background, and its script then stays open.
EDITOR_SCRIPT = b"""
python3 -c '
import socket
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
while True:
    with server.accept()[0] as link:
        while data := link.recv(4096):
            link.sendall(data.upper())
' &
"""


class Ssh:
    """A user whose ssh has its own configuration file in `directory`, and who has `token` unless that is ""."""

    def __init__(self, directory: Path, address: str, token: str = "", ffd: Sequence[str] = FFD) -> None:
        self.directory = directory
        self.config = directory / "config"
        self.admin = Cli(address)
        self.env = os.environ | {"FFD_ADDRESS": address, "FFD_TOKEN": token, "LANG": "C.UTF-8"}
        directory.mkdir(exist_ok=True)
        self.config.write_text(
            f"Host *.ffd\n  ProxyCommand {shlex.join(ffd)} ssh-proxy '%n'\n"
            "  StrictHostKeyChecking no\n  UserKnownHostsFile /dev/null\n  LogLevel ERROR\n"
            "Host *\n  ProxyCommand false\n  IdentityAgent none\n  IdentityFile none\n  SendEnv LANG\n"
        )
        self.command = ("ssh", "-F", str(self.config))

    def start(self, *args: str, **options: Any) -> Popen[bytes]:
        options = {"stdin": PIPE, "stdout": PIPE, "stderr": PIPE, "env": self.env, "cwd": self.directory, **options}
        return Popen([*self.command, *args], **options)

    def run(self, *args: str, stdin: bytes = b"") -> tuple[int, bytes, str]:
        return finish(self.start(*args), stdin)

    def tool(self, program: str, *args: str) -> tuple[int, bytes, str]:
        """Run scp, rsync or git in the user's directory."""
        ssh = shlex.join(self.command)
        env = self.env | {"RSYNC_RSH": ssh, "GIT_SSH_COMMAND": ssh, "GIT_CONFIG_GLOBAL": os.devnull}
        options = ("-F", str(self.config)) if program == "scp" else ()
        files = dict.fromkeys(("stdin", "stdout", "stderr"), PIPE)
        return finish(Popen([program, *options, *args], env=env, cwd=self.directory, **files))

    @contextmanager
    def shared_connection(self, *args: str) -> Iterator[tuple[Popen[bytes], tuple[str, ...]]]:
        """Open a ControlMaster. Yield it, and the options with which a session uses it or else fails."""
        control = self.directory / "master"
        control.unlink(missing_ok=True)
        with running(self.start("-M", "-N", "-S", "master", *args)) as master:
            eventually(lambda: control.exists() or master.poll() is not None)
            assert master.poll() is None, finish(master)
            yield master, ("-S", "master", "-o", "ProxyCommand=false")

    def start_sleepers(self, *options: str) -> Popen[bytes]:
        process = self.start(*options, HOST, SLEEPERS)
        assert process.stdout.readline() == b"started\n", finish(process)
        return process

    def expect_no_sleepers(self) -> None:
        assert self.admin.run("exec", "box.1/work", "--", "sh", "-c", NO_SLEEPERS)[0] == 0

    @contextmanager
    def running_tasks(self, name: str, tasks: Mapping[str, object], *, has_code: bool = True) -> Iterator[None]:
        """Run a workflow until the block exits. Enter the block once each task is in a directory with `marker`."""
        project = self.directory / name
        project.mkdir(exist_ok=True)
        (project / "marker").touch()
        workflow = {"name": name, "tasks": tasks}
        if has_code:
            workflow["code"] = "."
        (project / "run.json").write_text(json.dumps(workflow))
        code, _, error = self.admin.run("submit", str(project / "run.json"))
        assert code == 0, error
        try:
            for task in tasks:
                probe = ("exec", f"{name}/{task}", "--", "/bin/sh", "-c", "test -e marker")
                eventually(lambda probe=probe: self.admin.run(*probe), lambda result: result == (0, b"", ""))
            yield
        finally:
            self.admin.run("cancel", name)
            self.admin.run("wait", name)


@contextmanager
def running(process: Popen[bytes]) -> Iterator[Popen[bytes]]:
    """Kill a process at the end of the block, also after a failure."""
    with process:
        try:
            yield process
        finally:
            process.kill()


def proxy_of(ssh: Popen[bytes]) -> int:
    [pid] = Path(f"/proc/{ssh.pid}/task/{ssh.pid}/children").read_text().split()
    return int(pid)


def check_ssh(ssh: Ssh, tokens_file: Path, resources: Mapping[str, object], buffered_bytes: int) -> None:
    """Run all checks that need no file tools. They end by revoking the user's token, which has only `exec`.

    `buffered_bytes` is more than the windows, pipes and sockets on the way to the task and back can hold.
    """
    with ssh.running_tasks("box", {"work": {**TASK, "resources": resources}}):
        check_context(ssh)
        check_transfer(ssh, buffered_bytes)
        check_terminal(ssh)
        check_editor(ssh)
        check_killed_clients(ssh)
        check_revocation(ssh, tokens_file)


def check_context(ssh: Ssh) -> None:
    """Compare a command's directory and variables with those of `ffd exec`. ssh's own LANG must not replace one."""

    def lines(output: bytes) -> list[bytes]:
        return sorted(line for line in output.splitlines() if not line.startswith(PER_COMMAND))

    expected = ssh.admin.run("exec", "box.1/work", "--", "/bin/sh", "-c", "pwd; env")[1]
    code, stdout, stderr = ssh.run("anyone@Box.1.WORK.ffd", "pwd; env; cat >&2; exit 3", stdin=b"input")
    assert (code, stderr) == (3, "input"), (code, stderr)
    assert lines(stdout) == lines(expected)
    assert {b"TEXT=it's $(two) words", b"LANG=C"} <= set(lines(stdout))


def check_transfer(ssh: Ssh, buffered_bytes: int) -> None:
    """Pass data through `cat`. A slow reader must slow the input down, but not the other channels."""
    data = random.Random(1).randbytes(TRANSFER_BYTES)
    sent_bytes = 0

    def send() -> None:
        nonlocal sent_bytes
        with process.stdin:
            while sent_bytes < len(data):
                sent_bytes += process.stdin.write(data[sent_bytes : sent_bytes + 100_000])

    def has_halted() -> bool:
        before = sent_bytes
        time.sleep(2)
        return sent_bytes == before

    with (
        ssh.shared_connection(HOST) as (_, shared),
        running(ssh.start(*shared, HOST, "echo first >&2; cat; echo last >&2")) as process,
    ):
        threading.Thread(target=send, daemon=True).start()
        received = bytearray()
        for _ in range(100):
            received += process.stdout.read(200_000)
            time.sleep(0.1)
        eventually(has_halted)
        assert sent_bytes - len(received) < buffered_bytes, sent_bytes
        assert ssh.run(*shared, HOST, "kill -TERM $$")[0] == 128 + signal.SIGTERM
        received += process.stdout.read()
        assert hashlib.sha256(received).digest() == hashlib.sha256(data).digest()
        assert (process.stderr.read(), process.wait(WAIT_S)) == (b"first\nlast\n", 0)
    with running(ssh.start(HOST, "yes")) as process:  # as in `ssh HOST yes | head -n 1`
        assert process.stdout.readline() == b"y\n"
        process.stdout.close()
        assert process.wait(WAIT_S) == 128 + signal.SIGPIPE


def check_terminal(ssh: Ssh) -> None:
    ours, theirs = os.openpty()
    termios.tcsetwinsize(ours, (30, 100))

    def type_and_expect(keys: str, expected: bytes) -> None:
        os.write(ours, keys.encode())
        screen = b""
        while expected not in screen:
            assert select.select([ours], [], [], WAIT_S)[0], screen
            screen += os.read(ours, 4096)

    env = ssh.env | {"TERM": "vt220"}
    with running(ssh.start(HOST, stdin=theirs, stdout=theirs, env=env, start_new_session=True)) as process:
        type_and_expect('echo "$TERM $(stty size)"\n', b"vt220 30 100")
        termios.tcsetwinsize(ours, (40, 120))
        process.send_signal(signal.SIGWINCH)
        type_and_expect("until stty size | grep '40 12[0]'; do sleep 0.1; done\r", b"40 120")
        type_and_expect("sh -c 'echo $((6 * 7))=; exec sleep 600'\r", b"42=")
        type_and_expect("\x03", b"\n")
        os.write(ours, b"exit 5\r")
        assert process.wait(WAIT_S) == 5
    os.close(ours)
    os.close(theirs)
    assert ssh.run("-tt", HOST, "stty size") == (0, b"24 80\r\n", "")


def check_editor(ssh: Ssh) -> None:
    """Start a server in a shell through `ssh -T -D`, as VS Code does. Its client keeps the shell from going idle."""
    project = ssh.directory / "empty"
    project.mkdir()
    (project / "notes").touch()
    options = ("--detach", "--code", str(project), "--idle", f"{IDLE_S}s", "--cpus", "1", "--memory", "300Mi")
    code, stdout, error = ssh.admin.run("shell", *options)
    assert code == 0, error
    shell = stdout.decode().strip()
    [socks_port] = free_ports(1)
    with ExitStack() as stack:
        stack.callback(ssh.admin.run, "cancel", shell)
        editor = stack.enter_context(running(ssh.start("-T", "-D", f"127.0.0.1:{socks_port}", f"{shell}.ffd")))
        editor.stdin.write(EDITOR_SCRIPT)
        editor.stdin.flush()
        port = int(editor.stdout.readline() or editor.stderr.read())
        with socket.create_connection(("127.0.0.1", socks_port), WAIT_S) as link, link.makefile("rb") as file:
            link.sendall(struct.pack(">BBH4sx", 4, 1, port, socket.inet_aton("127.0.0.1")))  # SOCKS 4
            assert file.read(8)[1] == 90
            for pause_s in (1.6 * IDLE_S, 0):
                link.sendall(b"hello\n")
                assert file.readline() == b"HELLO\n"
                time.sleep(pause_s)
        assert editor.wait(WAIT_S) == 255
        assert b"error: " in editor.stderr.read()
        assert ssh.admin.run("wait", shell)[0] == 0


def check_killed_clients(ssh: Ssh) -> None:
    """Kill one session of a shared connection, and then the proxy. Neither may leave a process in the task."""
    with ssh.shared_connection(HOST) as (master, shared):
        with running(ssh.start_sleepers(*shared)) as session:
            session.kill()
            ssh.expect_no_sleepers()
        with running(ssh.start_sleepers(*shared)) as session:
            os.kill(proxy_of(master), signal.SIGKILL)
            assert session.wait(WAIT_S) == 255
            ssh.expect_no_sleepers()


def check_revocation(ssh: Ssh, tokens_file: Path) -> None:
    with ssh.shared_connection(HOST) as (master, shared), ExitStack() as stack:
        sessions = [stack.enter_context(running(ssh.start_sleepers(*shared))) for _ in range(2)]
        tokens_file.write_text("")
        assert [session.wait(WAIT_S) for session in sessions] == [255, 255]
        code, _, error = finish(master)
        assert code == 255 and "token" in error, error
    ssh.expect_no_sleepers()
    code, _, error = ssh.run(HOST, "true")
    assert code == 255 and error.startswith("error: ") and "token" in error, error


def check_file_tools(ssh: Ssh, host: str) -> None:
    """Copy files to a task and back with each tool. Relative paths start in the task's directory."""
    data = random.Random(2).randbytes(3_000_000)
    (ssh.directory / "sent").write_bytes(data)
    for index, tool in enumerate((("scp",), ("scp", "-O"), ("rsync",))):
        assert ssh.tool(*tool, "sent", f"{host}:copy{index}") == (0, b"", ""), tool
        assert ssh.tool(*tool, f"{host}:copy{index}", "received") == (0, b"", ""), tool
        assert (ssh.directory / "received").read_bytes() == data
        (ssh.directory / "received").unlink()
        code, _, error = ssh.tool(*tool, f"{host}:absent", "received")
        assert code and "No such file" in error and "hint" not in error, error
    assert ssh.run(host, "ls marker copy?; git init -q --bare repo")[1] == b"copy0\ncopy1\ncopy2\nmarker\n"
    git = ("git", "-C", "pushed", "-c", "user.name=test", "-c", "user.email=test@localhost")
    assert ssh.tool("git", "init", "-q", "pushed")[0] == 0
    (ssh.directory / "pushed/file").write_text("text")
    for step in (("add", "file"), ("commit", "-m", "first"), ("push", f"{host}:repo", "HEAD:refs/heads/work")):
        code, _, error = ssh.tool(*git, *step)
        assert code == 0, error
    assert ssh.tool("git", "clone", "-q", "-b", "work", f"{host}:repo", "cloned") == (0, b"", "")
    assert (ssh.directory / "cloned/file").read_text() == "text"


def check_missing_tools(ssh: Ssh, host: str, *, has_sftp_server: bool) -> None:
    cases = {
        "scp": ("scp", "-O", "config", f"{host}:"),
        "rsync": ("rsync", "config", f"{host}:"),
        "git-upload-pack": ("git", "ls-remote", f"{host}:repo"),
    }
    if not has_sftp_server:
        cases["sftp-server"] = ("scp", "config", f"{host}:")
    for program, command in cases.items():
        code, _, error = ssh.tool(*command)
        assert code and f"error: the task has no {program}\nhint: " in error, error
        assert program != "sftp-server" or "`scp -O`" in error


def check_shell(ssh: Ssh, *options: str) -> None:
    """Work in a shell for longer than its idle period, then leave only open connections, and download its files."""
    project, host = ssh.directory / "shell", "shell.1.ffd"
    project.mkdir()
    (project / "train.py").touch()
    code, _, error = ssh.admin.run("shell", "--code", str(project), "--idle", "12s", "--detach", *options)
    assert code == 0, error
    eventually(lambda: ssh.run(host, "echo MARKED-SECRET > .netrc; echo work > notes")[0] == 0, timeout_s=WAIT_S)
    assert ssh.run(host, "for i in $(seq 18); do echo $i; sleep 1; done")[0] == 0
    assert ssh.run("-tt", host, "sleep 18")[0] == 0
    with ssh.start("-N", host) as connection, ssh.start(host, "sleep 3000"), ssh.start("-tt", host) as prompt:
        output = prompt.stdout.read()
        connection.kill()
    assert b"the shell was idle for 12s" in output, output
    assert ssh.admin.run("wait", "shell.1")[0] == 0
    assert b"'.netrc' is not kept" in ssh.admin.run("logs", "shell.1")[1]
    assert finish(ssh.admin.start("artifact", "get", "shell.1/shell", "files", cwd=project))[0] == 0
    assert os.listdir(project / "files") == ["notes"]
