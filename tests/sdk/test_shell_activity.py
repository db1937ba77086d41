"""Which foreground jobs keep a shell from being idle, and that an unused shell ends."""

import json
import os
import random
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.waiting import eventually

from ffd.cli.debugging.ssh_channels import MARK_USE
from ffd.runner.shell import FILES, USED, activity
from ffd.runner.shell.activity import Activity
from ffd.runner.shell.files import collect_changes
from ffd.runner.shell.sessions import STEADY_COUNT

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"), pytest.mark.process]
JOB = """
import fcntl, socket, termios, time, tty
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
{}
print(flush=True)
input()
"""
LISTEN = "import socket; server = socket.create_server(('127.0.0.1', 0))\n"
NOT_THE_JOB = 1 << 30  # as the shell's PID


@pytest.mark.parametrize(
    ("code", "busy_cores", "has_printed", "is_in_use"),
    [
        ("", 1e9, False, True),
        ("tty.setcbreak(0)", 1e9, True, False),
        (LISTEN, 1e9, False, False),
        (LISTEN, 1e9, True, True),
        ("tty.setcbreak(0)\nwhile time.process_time() < 0.05: pass", 1e-9, False, True),
    ],
)
def test_a_job_counts_unless_it_waits_for_keys_or_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: str, busy_cores: float, has_printed: bool, is_in_use: bool
) -> None:
    monkeypatch.setattr(activity, "BUSY_CORES", busy_cores)
    watch, (ours, theirs) = Activity(str(tmp_path)), os.openpty()
    command, env = [sys.executable, "-IS", "-c", JOB.format(code)], {**os.environ, "FFD_SPOOL_DIR": str(tmp_path)}
    with subprocess.Popen(command, stdin=theirs, stdout=subprocess.PIPE, env=env, start_new_session=True) as job:
        try:
            assert job.stdout.readline() == b"\n"
            assert watch.is_in_use(NOT_THE_JOB, ours, has_printed) == is_in_use
        finally:
            job.kill()
            os.close(ours)
            os.close(theirs)


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., subprocess.Popen[bytes]]]:
    """Return a function that starts one of the task's other sessions, whose use of the CPU does not count."""
    monkeypatch.setattr(activity, "BUSY_CORES", 1e9)
    env = {"PATH": os.environ["PATH"], "FFD_SPOOL_DIR": str(tmp_path), "PS1": "ready> "}
    with ExitStack() as stack:

        def start(*command: str, **streams: int) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen(command, env=env, start_new_session=True, **streams))
            stack.callback(process.kill)
            return process

        yield start


@pytest.mark.parametrize("shell", ["bash --norc -i", "sh -i"])
@pytest.mark.parametrize("template", ["exec {}", "{}; exit"], ids=["leader", "below a script, as in a pod"])
def test_another_terminal_counts_for_keys_and_jobs(tmp_path: Path, start, shell: str, template: str) -> None:
    watch, (ours, theirs) = Activity(str(tmp_path)), os.openpty()
    login = f"import os; os.login_tty(0); os.execlp('sh', 'sh', '-c', {template.format(shell)!r})"

    def read_until(text: bytes) -> None:
        output = b""
        while text not in output:
            output += os.read(ours, 1_000)

    def wait_until_unused() -> None:
        eventually(lambda: not watch.is_in_use(0, -1))
        assert not watch.is_in_use(0, -1)

    try:
        start(sys.executable, "-IS", "-c", login, stdin=theirs, stdout=theirs, stderr=theirs)
        read_until(b"ready> ")
        os.utime(theirs, (0, 0))  # Linux updates a recent time only every 8 seconds.
        wait_until_unused()
        os.write(ours, b"\n")
        read_until(b"ready> ")
        assert watch.is_in_use(0, -1)
        wait_until_unused()

        os.write(ours, b"sh -c 'echo $((6 * 7)); read line'\n")
        read_until(b"42")
        assert [watch.is_in_use(0, -1) for _ in range(3)] == [True] * 3
        os.write(ours, b"\n")
        read_until(b"ready> ")
        wait_until_unused()
        watch.sessions.tell("idle")
        read_until(b"ffd: idle")
    finally:
        os.close(ours)
        os.close(theirs)


@pytest.mark.parametrize("is_server", [False, True])
def test_a_command_without_a_terminal_counts_while_it_writes(tmp_path: Path, start, is_server: bool) -> None:
    watch = Activity(str(tmp_path))
    code = LISTEN if is_server else ""
    code += "while True: print(input(), flush=True)"
    command = start(sys.executable, "-IS", "-c", code, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def echo() -> None:
        command.stdin.write(b"a\n")
        command.stdout.readline()

    echo()
    eventually(lambda: not watch.is_in_use(0, -1) and not watch.is_in_use(0, -1))
    echo()
    echo()  # Linux counts a write only after the reader may have seen it.
    assert watch.is_in_use(0, -1) != is_server
    for _ in range(STEADY_COUNT - 1):
        echo()
        echo()
        is_in_use = watch.is_in_use(0, -1)
    assert is_in_use, "a job that listens on a port counts if it keeps writing"
    eventually(lambda: not watch.is_in_use(0, -1))


def test_a_job_that_listens_in_another_terminal_counts_while_it_prints(tmp_path: Path, start) -> None:
    watch, (ours, theirs) = Activity(str(tmp_path)), os.openpty()
    code = f"import os; orders = open(os.dup(0)); os.login_tty(1)\n{LISTEN}for _ in orders: print('step', flush=True)"
    job = start(sys.executable, "-IS", "-c", code, stdin=subprocess.PIPE, stdout=theirs, bufsize=0)
    try:
        job.stdin.write(b"\n")
        eventually(lambda: b"\n" in os.read(ours, 1_000))
        os.utime(theirs, (1, 1))  # Linux updates a recent time only every 8 seconds.
        eventually(lambda: not watch.is_in_use(0, -1) and not watch.is_in_use(0, -1))
        job.stdin.write(b"\n")
        eventually(lambda: watch.is_in_use(0, -1))
        eventually(lambda: not watch.is_in_use(0, -1))
    finally:
        os.close(ours)
        os.close(theirs)


def test_a_background_service_that_keeps_logging_does_not_count(tmp_path: Path, start) -> None:
    watch, log = Activity(str(tmp_path)), tmp_path / "log"
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    start("sh", "-c", f"while :; do echo >> {log}; sleep 0.01; done", **streams)
    for size in (1, 5, 10):
        eventually(lambda size=size: log.exists() and log.stat().st_size >= size)
        assert not watch.is_in_use(0, -1)


def test_a_short_ssh_command_counts_once(tmp_path: Path, start) -> None:
    assert start("sh", "-c", MARK_USE).wait() == 0 and not os.listdir(tmp_path)  # This task is not a shell.
    tmp_path.rmdir()  # A task's spool directory need not exist yet.
    Activity(str(tmp_path))
    os.utime(tmp_path / USED, (0, 0))
    watch = Activity(str(tmp_path))
    start("sh", "-c", MARK_USE).wait()
    assert [watch.is_in_use(0, -1) for _ in range(2)] == [True, False]


@pytest.mark.safety
@pytest.mark.parametrize("is_home", [False, True], ids=["snapshot", "home of a pod"])
@pytest.mark.parametrize("seed", range(5))
def test_a_shell_keeps_every_file_but_the_credentials(tmp_path: Path, capfd, seed: int, is_home: bool) -> None:
    rng, root = random.Random(seed), tmp_path / "work"
    credentials = [".env", ".env.local", ".netrc", ".git-credentials", ".ssh/id_ed25519", ".aws/sso/cache/a.json"]
    credentials.append("prod.env")
    ordinary = ["env", "a.env", "netrc", "model.pt", "sub/.gitignore", "sub/.sshrc", "sub/aws/config"]
    planted = {rng.choice(("", "a/", "a/b c/")) + name: name in credentials for name in credentials + ordinary}
    for name, is_credential in planted.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("API_KEY=MARKED-SECRET" if is_credential else "work")
    spool = root if is_home else tmp_path
    collect_changes(str(root), 0, str(spool))

    kept = {str(path.relative_to(spool / FILES)) for path in (spool / FILES).rglob("*") if path.is_file()}
    assert kept == {name for name, is_credential in planted.items() if not is_credential}
    notices = capfd.readouterr().err
    named = re.findall("'(.*)' is not kept", notices)
    assert len(named) == len(credentials) and "MARKED-SECRET" not in notices
    assert all(name.startswith(tuple(named)) for name in planted.keys() - kept)


def test_a_shell_that_nobody_enters_ends_and_keeps_its_changed_files(tmp_path: Path) -> None:
    (tmp_path / "work/__pycache__").mkdir(parents=True)
    for name in ("notes", "__pycache__/a.pyc"):
        (tmp_path / "work" / name).touch()
    (tmp_path / "work/link").symlink_to("/")
    settings = {"idle": "10ms", "idle_s": 0.01, "root": str(tmp_path / "work"), "since_ns": 0}
    (tmp_path / "settings.json").write_text(json.dumps(settings))
    code = f"from ffd.runner.shell.main import main; main({str(tmp_path)!r}, 'serve')"
    env = {**os.environ, "FFD_SPOOL_DIR": str(tmp_path), "FFD_RUN": "shell.1"}
    result = subprocess.run(
        [sys.executable, "-c", code], env=env, capture_output=True, text=True, timeout=120, check=True
    )
    assert "was idle for 10ms" in result.stderr and os.listdir(tmp_path / "shell-files") == ["notes"]
