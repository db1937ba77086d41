"""`ffd ssh-proxy` between the real OpenSSH client and a daemon with the local runtime."""

import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest
from support.e2e import ssh_scenario as scenario
from support.e2e.exec_scenario import WAIT_S, Cli, finish
from support.e2e.harness import RealDaemon
from support.e2e.ssh_scenario import FFD, HOST, TASK, Ssh, proxy_of, running
from support.waiting import eventually

from ffd.runner.shell.activity import open_files

pytestmark = scenario.needs_openssh

LISTENS = "00010000"  # the flags of a listening socket in /proc/net/unix
SERVER = """
import socket
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
while True:
    with server.accept()[0] as link, link.makefile("rb") as file:
        link.sendall(file.read().upper())
"""


@pytest.fixture
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    directory = tmp_path_factory.mktemp("ssh")
    (directory / "ffd.toml").write_text(f'[daemon]\ntokens_file = "{directory}/tokens.toml"\n')
    daemon = RealDaemon(directory / "d", "--config", str(directory / "ffd.toml"))
    new_token(daemon, "first", "read")  # This creates the file.
    anyio.run(daemon.start)
    try:
        yield daemon
    finally:
        daemon.stop()
    assert not [line for line in daemon.lines if "Traceback" in line]


@pytest.fixture
def ssh(daemon: RealDaemon) -> Ssh:
    return Ssh(daemon.state.parent / "user", daemon.address, new_token(daemon, "ana", "exec"))


def new_token(daemon: RealDaemon, user: str, permission: str) -> str:
    command = [*FFD, "daemon", "token", user, "--project", "*", "--permission", permission, *daemon.args]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


@pytest.mark.safety
def test_a_command_needs_the_exec_permission_while_it_runs(daemon: RealDaemon, ssh: Ssh) -> None:
    writer = Ssh(daemon.state.parent / "writer", daemon.address, new_token(daemon, "ben", "write"))
    with ssh.running_tasks("box", {"work": TASK}):
        scenario.check_context(ssh)
        code, stdout, error = writer.run(HOST, "echo entered")
        assert (code, stdout) == (255, b"") and "ffd role grant user:ben exec" in error, error
        scenario.check_revocation(ssh, daemon.state.parent / "tokens.toml")


@pytest.mark.full
def test_a_command_runs_in_bash_if_the_task_has_it(ssh: Ssh, tmp_path: Path) -> None:
    (tmp_path / ".bashrc").write_text("echo startup file\n")
    work = {**TASK, "env": {"HOME": str(tmp_path), "SSH_CLIENT": "127.0.0.1 1 22", "SHLVL": "0"}}
    bare = {"command": ["/bin/sleep", "3000"], "env": {"PATH": "/missing"}}
    with ssh.running_tasks("box", {"work": work, "bare": bare}):
        assert ssh.run(HOST, "source /dev/null && echo {a,b} $# &> log && cat log") == (0, b"a b 0\n", "")
        assert ssh.run("box.1.bare.ffd", 'echo "it\'s" $#; exit 3') == (3, b"it's 0\n", "")


@pytest.mark.full
@pytest.mark.safety
def test_transfers_terminals_editors_and_lifetimes(daemon: RealDaemon, ssh: Ssh) -> None:
    scenario.check_ssh(ssh, daemon.state.parent / "tokens.toml", {}, buffered_bytes=35_000_000)


@pytest.mark.full
def test_file_tools(ssh: Ssh) -> None:
    bare = {"command": ["/bin/sleep", "3000"], "env": {"PATH": "/missing"}}
    with ssh.running_tasks("box", {"work": TASK, "bare": bare}):
        scenario.check_file_tools(ssh, HOST)
        scenario.check_missing_tools(ssh, "box.1.bare.ffd", has_sftp_server=True)


@pytest.mark.full
@pytest.mark.safety
def test_a_shell_stays_while_ssh_works_and_keeps_no_credentials(ssh: Ssh) -> None:
    scenario.check_shell(ssh)


def test_a_command_that_never_ran_does_not_exit_with_0(ssh: Ssh) -> None:
    code, _, error = ssh.run("nothing.ffd", "true")
    assert code == 255 and "nothing" in error.partition("error: ")[2], error


@pytest.mark.full
def test_errors_reach_the_user(ssh: Ssh, tmp_path: Path) -> None:
    """With ControlPersist, ssh discards the stderr of its ProxyCommand."""
    errors = {"nothing.ffd": "nothing", "box.1.absent.ffd": "absent", "box..ffd": "expected RUN.ffd or RUN.TASK.ffd"}
    with ssh.running_tasks("box", {"work": TASK}):
        for options in ((), ("-S", "master", "-o", "ControlMaster=auto", "-o", "ControlPersist=1")):
            for host, expected in errors.items():
                code, _, error = ssh.run(*options, host, "true")
                assert code == 255 and expected in error.partition("error: ")[2] and error.count("error: ") == 1, error
        code, _, error = ssh.run(HOST, "true " + "x" * 70_000)
        assert code == 255 and "the command is longer than 64 KiB" in error, error
        assert ssh.run("-s", HOST, "other")[0] == 255

    ssh.env |= {"FFD_ADDRESS": "", "FFD_TOKEN": "", "FFD_STATE": str(tmp_path / "state")}
    code, _, error = ssh.run(HOST, "true")
    assert code == 255 and "no daemon is running" in error, error
    assert not list(tmp_path.glob("state/*.db"))


@pytest.mark.full
@pytest.mark.safety
def test_only_the_tasks_ports_are_forwarded_and_the_proxy_never_listens(ssh: Ssh) -> None:
    with (
        ssh.running_tasks("box", {"work": TASK}),
        socket.create_server(("127.0.0.1", 0)) as outside,
        running(subprocess.Popen(["ssh-agent", "-D", "-a", ssh.directory / "agent"], stdout=subprocess.DEVNULL)),
    ):
        eventually((ssh.directory / "agent").exists)
        options = (
            "-A",
            "-o",
            "IdentityAgent=agent",
            "-R",
            "0:localhost:1",
            "-R",
            f"{ssh.directory}/remote:localhost:1",
        )
        with running(ssh.start(*options, HOST, f"python3 -c '{SERVER}'")) as server:
            port = int(server.stdout.readline())
            assert b"cannot forward connections from the task" in server.stderr.readline()
            assert not listening_sockets() & set(open_files(proxy_of(server)))

            text = b"hello\n" * 1_000_000  # The server answers only after the end of the input.
            assert ssh.run("-W", f"localhost:{port}", HOST, stdin=text) == (0, text.upper(), "")
            code, _, error = ssh.run("-W", f"127.0.0.1:{outside.getsockname()[1]}", HOST)
            assert code == 255 and "the task is not listening on port" in error, error
            code, _, error = ssh.run("-W", f"127.0.0.2:{port}", HOST)
            assert code == 255 and "forwards only to the task's own ports" in error, error


def listening_sockets() -> set[str]:
    def rows(table: str) -> Iterator[list[str]]:
        path = Path("/proc/net", table)
        return map(str.split, path.read_text().splitlines() if path.exists() else ())

    inodes = [row[9] for table in ("tcp", "tcp6") for row in rows(table) if row[3] == "0A"]
    inodes += [row[6] for row in rows("unix") if row[3] == LISTENS]
    return {f"socket:[{inode}]" for inode in inodes}


@pytest.mark.full
@pytest.mark.safety
def test_a_shared_connection_stays_with_its_run_and_ends_with_it(daemon: RealDaemon, ssh: Ssh) -> None:
    ssh.env["FFD_TOKEN"] = new_token(daemon, "ben", "admin")
    ssh.admin = Cli(daemon.address, ssh.env)  # A name without a number means the user's own run.
    with ssh.running_tasks("box", {"work": TASK}), ssh.shared_connection("box.ffd") as (master, shared):
        first = ssh.run(*shared, "box.ffd", "pwd")
        with ssh.running_tasks("box", {"work": TASK}):
            assert ssh.run(*shared, "box.ffd", "pwd") == first != ssh.run("box.ffd", "pwd")
        os.kill(proxy_of(master), signal.SIGINT)  # Ctrl+c in the first session's terminal reaches the proxy too.

        with running(ssh.start_sleepers(*shared)) as session:
            daemon.kill()
            anyio.run(daemon.start)
            code, _, error = finish(session)
            assert code == 255 and "the command was not repeated" in error, error
        assert ssh.run(*shared, "box.ffd", "pwd") == first

        with running(ssh.start(*shared, "box.ffd", "head -c 1000000 /dev/zero; touch done")) as unread:
            assert ssh.run(*shared, "box.ffd", "until test -e done; do sleep 0.1; done")[0] == 0
            assert ssh.admin.run("cancel", "box.1")[0] == 0 and ssh.admin.run("wait", "box.1")[0] == 9
            with pytest.raises(subprocess.TimeoutExpired):  # The output has not been delivered yet.
                master.wait(5)
            assert finish(unread) == (0, bytes(1_000_000), "")
        assert master.wait(WAIT_S) == 255
        assert b"box.1/work has finished (cancelled)" in master.stderr.read()
