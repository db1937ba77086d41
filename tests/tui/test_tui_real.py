"""An end-to-end test that runs the dashboard in a terminal while a real daemon is killed and restarted."""

import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

WAIT_S = 90.0
FFD = (sys.executable, "-m", "ffd.cli.main")
ESCAPE_SEQUENCES = re.compile(rb"\x1b\][^\x07\x1b]*(\x07|\x1b\\)|\x1b[\[(][0-9;?<>=$]*[ -/]*[@-~]|\x1b[@-Z=>]")


class Terminal:
    """A pseudo-terminal that runs the dashboard."""

    def __init__(self, address: str, home: Path) -> None:
        self.master, slave = pty.openpty()
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 100, 0, 0))
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith(("FFD_", "XDG_", "NO_COLOR"))
        }
        environment = {**inherited, "TERM": "xterm-256color", "LC_ALL": "C.UTF-8", "HOME": str(home)}
        self.process = subprocess.Popen(
            [*FFD, "tui", "workflows", "--address", address], stdin=slave, stdout=slave, stderr=slave, env=environment,
            start_new_session=True,
        )  # fmt: skip
        os.close(slave)
        self.text = ""  # output since the last key press

    def until(self, *words: str) -> None:
        """Wait until the output since the last key press contains all of `words`."""
        end_s = time.monotonic() + WAIT_S
        raw = b""
        while not all(word in self.text for word in words):
            ready, _, _ = select.select([self.master], [], [], WAIT_S)
            assert ready and time.monotonic() < end_s, f"timed out waiting for {words}: {self.text[-3000:]}"
            raw += os.read(self.master, 1 << 16)
            self.text = ESCAPE_SEQUENCES.sub(b"", raw).decode(errors="replace")

    def press(self, keys: str) -> None:
        self.text = ""
        os.write(self.master, keys.encode())


def start(address: str, home: Path) -> subprocess.Popen[bytes]:
    """Start a daemon and wait until it is the leader."""
    daemon = subprocess.Popen(
        [*FFD, "daemon", "run", "--state", str(home / "state"), "--listen", address, "--pretend", "2x8:H100"],
        stderr=subprocess.PIPE, stdout=subprocess.DEVNULL,
    )  # fmt: skip
    assert daemon.stderr is not None
    assert any(b'"loaded"' in line for line in daemon.stderr)
    return daemon


def kill(daemon: subprocess.Popen[bytes]) -> None:
    daemon.kill()
    daemon.communicate()


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    opened = Terminal(f"unix:{tmp_path}/ffd.sock", tmp_path)
    yield opened
    opened.process.kill()
    opened.process.wait()
    os.close(opened.master)


@pytest.mark.full
def test_dashboard_survives_a_daemon_restart(terminal: Terminal, tmp_path: Path) -> None:
    address = f"unix:{tmp_path}/ffd.sock"
    terminal.until("not live since", "ffd daemon start")
    daemon = start(address, tmp_path)
    terminal.text = ""
    terminal.until("● live", "no runs yet")
    submit = [*FFD, "submit", "-", "--address", address]
    subprocess.run(submit, input=b"name: hi\ntasks: {a: {run: echo hello}}", check=True, stdout=subprocess.DEVNULL)
    terminal.until("hi.1", "succeeded")
    terminal.press("l")
    terminal.until("hello")
    kill(daemon)
    terminal.press("q")
    terminal.until("not live since", "hi.1")
    daemon = start(address, tmp_path)
    terminal.press("d")
    terminal.until("● live", "hi.1", "Project")
    terminal.press("\x03")
    assert terminal.process.wait(WAIT_S) == 0
    daemon.terminate()
    daemon.communicate()
