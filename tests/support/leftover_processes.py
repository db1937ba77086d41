"""A pytest plugin that fails the session if a test leaves a process running, and kills that process.

The session's ID is the value of a resource limit that affects only real-time processes. Every process that a test
starts inherits the limit, so it is found even if it has detached or, like a task, has a new environment.
"""

import os
import resource
import secrets
import select
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from ffd.plugins.runtime.local.processes import pidfd_open, pidfd_send_signal

SESSION_ID = 2**40 + secrets.randbits(40)
IS_SUPPORTED = sys.platform == "linux"
EXIT_S = 20.0  # how long the processes of the last tests may take to exit


def pytest_configure(config):
    if IS_SUPPORTED and not hasattr(config, "workerinput"):
        with suppress(ValueError):  # The machine has a hard limit.
            resource.setrlimit(resource.RLIMIT_RTTIME, (SESSION_ID, resource.RLIM_INFINITY))


def session_processes() -> dict[int, str]:
    """Return the processes that the session's tests started, each with its test or directory, and its command."""
    found = {}
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            pid = int(directory.name)
            if pid == os.getpid() or resource.prlimit(pid, resource.RLIMIT_RTTIME)[0] != SESSION_ID:
                continue
            environ = dict(
                pair.partition("=")[::2] for pair in os.fsdecode((directory / "environ").read_bytes()).split("\0")
            )
            command = os.fsdecode((directory / "cmdline").read_bytes()).replace("\0", " ")
            found[pid] = f"{environ.get('PYTEST_CURRENT_TEST', os.readlink(directory / 'cwd'))}: {command[:200]}"
    return found


@pytest.hookimpl(trylast=True)  # after the workers have exited
def pytest_sessionfinish(session):
    if hasattr(session.config, "workerinput") or not IS_SUPPORTED:
        return
    deadline_s = time.monotonic() + EXIT_S
    for pid, description in session_processes().items():
        with suppress(OSError), os.fdopen(pidfd_open(pid)) as process:
            if not select.select([process], [], [], max(0, deadline_s - time.monotonic()))[0]:
                pidfd_send_signal(process.fileno(), signal.SIGKILL)
                print(f"\nFAILED: process {pid} was left running by {description}")
                session.exitstatus = pytest.ExitCode.TESTS_FAILED
