"""Tests that `ffd demo` serves other clients and cleans up on exit, with and without a terminal."""

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ffd.cli import exit_codes

pytestmark = [pytest.mark.full, pytest.mark.process]

FFD = (sys.executable, "-m", "ffd.cli.main")
DEMO = (*FFD, "demo", "--nodes", "32")


@contextmanager
def running_demo(home: Path, command: tuple[str, ...], **streams: int) -> Iterator[subprocess.Popen[str]]:
    """Start the demo with `home` as both its home directory and its temporary directory."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("FFD_", "XDG_", "NO_COLOR"))}
    environment = {**inherited, "HOME": str(home), "TMPDIR": str(home), "TERM": "xterm-256color", "LC_ALL": "C.UTF-8"}
    with subprocess.Popen(command, env=environment, text=True, start_new_session=True, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def cli_output(address: str, *arguments: str) -> str:
    return subprocess.run(
        [*FFD, *arguments, "--address", address], capture_output=True, text=True, check=True, timeout=120
    ).stdout


def test_no_tui_prints_an_address_that_other_commands_can_use(tmp_path: Path) -> None:
    with running_demo(tmp_path, (*DEMO, "--no-tui"), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        assert process.stdout is not None
        name, _, address = process.stdout.readline().strip().partition("=")
        assert name == "export FFD_ADDRESS"
        assert "needs" in cli_output(address, "queue").casefold()
        assert "node-0031" in cli_output(address, "nodes")
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == exit_codes.OK
        assert process.stdout.read() == ""
    assert list(tmp_path.iterdir()) == []


def test_quitting_the_dashboard_stops_the_demo(tmp_path: Path) -> None:
    master, slave = pty.openpty()
    with running_demo(tmp_path, DEMO, stdin=slave, stdout=slave, stderr=slave) as process:
        os.close(slave)
        text = b""
        while "● live".encode() not in text:
            text += os.read(master, 1 << 16)
        assert b"export FFD_ADDRESS=unix:" in text
        os.write(master, b"\x03")
        while b"has stopped" not in text:
            text += os.read(master, 1 << 16)
        assert process.wait(60) == exit_codes.OK
    os.close(master)
    assert list(tmp_path.iterdir()) == []
