"""A stop reaches the command that a script is just starting, which would otherwise use up the grace period."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest
from support.waiting import TIMEOUT_S, eventually

from ffd.plugins.runtime.launch import SHELL_WAITS
from ffd.plugins.runtime.local import stops
from ffd.portable.process_tree import read_processes

pytestmark = [pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]


@contextmanager
def ready_script(shell: str, text: str) -> Iterator[subprocess.Popen[bytes]]:
    """Start a script, and wait for its first line on stderr."""
    command = [shell, "-c", SHELL_WAITS + text]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True) as script:
        try:
            script.stderr.readline()
            yield script
        finally:
            with suppress(ProcessLookupError):
                os.killpg(script.pid, signal.SIGKILL)


def finish_stop(sender: stops.Stops, script: subprocess.Popen[bytes]) -> int:
    eventually(sender.send_delayed, lambda _: not sender.delayed)
    return script.wait(TIMEOUT_S)


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_a_command_gets_a_stop_that_came_during_its_substitution(shell: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stops, "COMMAND_START_S", TIMEOUT_S)
    sender = stops.Stops(list)
    with ready_script(shell, "sleep 600 $(echo >&2; cat)") as script:
        sender.send(script.pid, signal.SIGTERM)
        assert len(sender.delayed) == 1
        script.stdin.close()
        eventually(lambda: [child.name for child in read_processes(stops.children_of(script.pid))] == [b"sleep"])
        assert finish_stop(sender, script) == -signal.SIGTERM


def test_a_shell_that_never_sleeps_is_still_stopped() -> None:
    sender = stops.Stops(list)
    with ready_script("sh", "echo >&2; while :; do :; done") as script:
        sender.send(script.pid, signal.SIGTERM)
        assert finish_stop(sender, script) == -signal.SIGTERM


@pytest.mark.parametrize(("grace_s", "delay_s"), [(0.1, 0.05), (0.4, 0.2), (30, stops.COMMAND_START_S)])
def test_the_delay_leaves_half_of_the_grace_period(
    grace_s: float, delay_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stops, "time", SimpleNamespace(**vars(time) | {"monotonic": lambda: 0}))
    sender = stops.Stops(list)
    with ready_script("sh", "echo >&2; while :; do :; done") as script:
        sender.send(script.pid, signal.SIGTERM, grace_s)
        assert sender.delayed == {script.pid: delay_s}


def test_a_program_whose_output_is_captured_is_stopped_at_once() -> None:
    with ready_script("sh", f"result=$(sleep {stops.COMMAND_START_S + 0.1}; echo >&2; exec sleep 600)") as script:
        stops.Stops(list).send(script.pid, signal.SIGTERM)
        assert script.wait(TIMEOUT_S) == -signal.SIGTERM


@pytest.mark.safety
def test_a_program_gets_its_grace_period_if_its_shell_dies_during_the_search(monkeypatch: pytest.MonkeyPatch) -> None:
    """Slurm signals the shell and the supervisor together."""
    adopted: list[int] = []
    descendants = stops.descendants

    def kill_shell_and_search(pid: int) -> list[int]:
        if not adopted:
            adopted.extend(stops.children_of(script.pid))
            script.kill()
            script.wait(TIMEOUT_S)
        return descendants(pid)

    monkeypatch.setattr(stops, "descendants", kill_shell_and_search)
    sender = stops.Stops(adopted.copy)
    with ready_script("sh", "sleep 600 & echo >&2; wait") as script:
        sender.add(script.pid, "")
        sender.note_sigterm(until_s=float("inf"))
        assert sender.is_stopping(script.pid)
