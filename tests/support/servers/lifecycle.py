"""Install real servers into the user's cache directory, and run them on the loopback interface."""

import fcntl
import os
import shutil
import signal
import socket
import subprocess
import time
import urllib.request
from contextlib import suppress
from pathlib import Path

import pytest

from ffd.testing.ports import free_ports as free_ports
from support.tiers import refuse_in_quick_tier
from support.timeouts import timeout_paused

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ffd-tests"
INSTALL_S = 450  # per step
_failures: dict[str, str] = {}  # the reason by name, so that a stalled download delays only one test per process


def installed(name, proof, install):
    """Return the cache directory `name`, calling `install(directory)` unless the file `proof` exists in it.

    Skip the test, with the reason, if the installation fails. Concurrent callers wait for each other.
    """
    refuse_in_quick_tier(name)
    directory = CACHE / name
    CACHE.mkdir(parents=True, exist_ok=True)
    with timeout_paused(), open(CACHE / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        unfinished = CACHE / f"{name}.unfinished"
        if name not in _failures and (unfinished.exists() or not (directory / proof).exists()):
            unfinished.touch()
            shutil.rmtree(directory, ignore_errors=True)
            try:
                install(directory)
            except subprocess.CalledProcessError as error:
                _failures[name] = f"{error.cmd[0]} failed: {(error.stdout or '')[-300:]}"
            except (OSError, subprocess.TimeoutExpired) as error:
                _failures[name] = str(error)
            else:
                unfinished.unlink()
    if name in _failures:
        pytest.skip(f"cannot install {name}: {_failures[name]}")
    return directory


def run(*command, **options):
    """Run one step of an installation."""
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    subprocess.run([*map(str, command)], check=True, timeout=INSTALL_S, **output, **options)


def from_conda_forge(directory, *packages):
    run("micromamba", "create", "--yes", "--quiet", "--prefix", directory, "--channel", "conda-forge", *packages)


def accepts_connections(port, host="127.0.0.1"):
    with suppress(OSError), socket.create_connection((host, port), timeout=1):
        return True
    return False


def responds(url):
    """Return whether a GET request for `url` succeeds."""
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=5):
            return True
    except urllib.error.HTTPError as error:
        error.close()
        return False
    except OSError:
        return False


class Server:
    """A server that runs for the duration of a `with` block. After `kill`, `start` runs it again on the same data."""

    def __init__(self, command, directory, is_ready, *, env=None, start_s=240):
        self.command, self.directory = [*map(str, command)], Path(directory)
        self._is_ready, self._env, self._start_s = is_ready, {**os.environ, **(env or {})}, start_s
        self._process = None

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, kind, error, traceback):
        if error is not None and self._process is not None:
            with suppress(OSError):
                log = (self.directory / "server.log").read_text(errors="replace")
                error.add_note(f"{self.command[0]} has exit code {self._process.poll()}, and logged:\n{log[-4000:]}")
        self.kill()

    def start(self):
        self.directory.mkdir(parents=True, exist_ok=True)
        log_path = self.directory / "server.log"
        with log_path.open("ab") as log:
            self._process = subprocess.Popen(
                self.command, cwd=self.directory, env=self._env, stdout=log, stderr=log, start_new_session=True
            )
        deadline_s = time.monotonic() + self._start_s
        while not self._is_ready():
            if self._process.poll() is not None or time.monotonic() > deadline_s:
                self.kill()
                pytest.fail(f"{self.command[0]} did not start: {log_path.read_text(errors='replace')[-2000:]}")
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(0.1)

    def kill(self):
        """Send SIGKILL to the server and its children."""
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._process = None
