"""A pytest plugin that fails the session if a test leaves a process running, and kills that process.

Every process that a test starts inherits a variable with the session's ID, so it is found even if it has detached.
"""

from __future__ import annotations

import os
import select
import signal
import time
import uuid
from contextlib import suppress
from pathlib import Path

import pytest

VARIABLE = "PYTEST_SESSION_ID"
EXIT_S = 20.0  # how long the processes of the last tests may take to exit


def pytest_configure(config):
    if not hasattr(config, "workerinput"):
        os.environ[VARIABLE] = uuid.uuid4().hex


def session_processes() -> dict[int, str]:
    """Return the processes that the session's tests started, each with its test and its command line."""
    found = {}
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            environ = dict(
                pair.partition("=")[::2] for pair in os.fsdecode((directory / "environ").read_bytes()).split("\0")
            )
            if environ.get(VARIABLE) == os.environ[VARIABLE]:
                command = os.fsdecode((directory / "cmdline").read_bytes()).replace("\0", " ")
                found[int(directory.name)] = f"{environ.get('PYTEST_CURRENT_TEST', 'unknown test')}: {command[:200]}"
    return found


@pytest.hookimpl(trylast=True)  # after the workers have exited
def pytest_sessionfinish(session):
    if hasattr(session.config, "workerinput") or not hasattr(os, "pidfd_open"):
        return
    deadline_s = time.monotonic() + EXIT_S
    for pid, description in session_processes().items():
        with suppress(OSError), os.fdopen(os.pidfd_open(pid)) as process:
            if not select.select([process], [], [], max(0, deadline_s - time.monotonic()))[0]:
                signal.pidfd_send_signal(process.fileno(), signal.SIGKILL)
                print(f"\nFAILED: process {pid} was left running by {description}")
                session.exitstatus = pytest.ExitCode.TESTS_FAILED
