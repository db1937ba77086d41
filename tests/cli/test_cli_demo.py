"""`ffd demo` as a process, alone and in a terminal: others can look at it, and nothing stays behind."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ffd.cli import exit_codes

FFD = (sys.executable, "-m", "ffd.cli.main")
DEMO = (*FFD, "demo", "--nodes", "32")


@contextmanager
def started(home: Path, command: tuple[str, ...], **streams: int) -> Iterator[subprocess.Popen[str]]:
    """The demo, with `home` for everything that it keeps anywhere."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("FFD_", "XDG_", "NO_COLOR"))}
    environment = {**kept, "HOME": str(home), "TMPDIR": str(home), "TERM": "xterm-256color", "LC_ALL": "C.UTF-8"}
    with subprocess.Popen(command, env=environment, text=True, start_new_session=True, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def seen(address: str, *arguments: str) -> str:
    return subprocess.run(
        [*FFD, *arguments, "--address", address], capture_output=True, text=True, check=True, timeout=120
    ).stdout


def test_a_script_gets_the_address_and_every_verb_works(tmp_path: Path) -> None:
    with started(tmp_path, (*DEMO, "--no-tui"), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        assert process.stdout is not None
        name, _, address = process.stdout.readline().strip().partition("=")
        assert name == "export FFD_ADDRESS"
        assert "needs" in seen(address, "queue").casefold()
        assert "node-0031" in seen(address, "nodes")
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == exit_codes.OK
        assert process.stdout.read() == ""
    assert list(tmp_path.iterdir()) == []


def test_the_dashboard_opens_on_it_and_takes_it_along(tmp_path: Path) -> None:
    master, slave = pty.openpty()
    with started(tmp_path, DEMO, stdin=slave, stdout=slave, stderr=slave) as process:
        os.close(slave)
        text = b""
        while "● live".encode() not in text:
            text += os.read(master, 1 << 16)
        assert b"export FFD_ADDRESS=unix:" in text
        os.write(master, b"\x03")
        while b"has ended" not in text:
            text += os.read(master, 1 << 16)
        assert process.wait(60) == exit_codes.OK
    os.close(master)
    assert list(tmp_path.iterdir()) == []
