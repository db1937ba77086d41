"""Run uv, the package manager that resolves and installs Python environments, as a subprocess."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Iterable, Mapping

from ffd.errors import Refusal
from ffd.portable.notices import notice

MIN_VERSION = (0, 13)  # an older uv in an image is not used
PYPI = "--index-url https://pypi.org/simple"
ERROR_LINES, ERROR_CHARS = 200, 600  # the lines of uv's output that are searched for its error, and the length quoted
_RETRY_DELAYS_S = (2, 4, 8, 16, 30, 30, 30)  # after uv's own retries, which end within seconds
_FFD_HINT = "remove flowforge-daemon from the requirements, because a task can import ffd without it"
_TRANSIENT = re.compile(r"Request failed after \d+ retr|HTTP status server error|429 Too Many Requests")
DEFAULTS = {
    "PATH": os.defpath,  # ffd looks for python3 there if a task has no PATH, but uv would search nowhere
    "UV_LOCK_TIMEOUT": "3600",  # by default uv gives up after 300 s if another process is installing the same package
    "UV_PYTHON_PREFERENCE": "system",
    "UV_NO_PROGRESS": "1",
    "NO_COLOR": "1",
}
# The project's modules must not shadow those of a build tool, and the daemon's own environment is never a target.
WITHHELD = ("PYTHONPATH", "PYTHONHOME", "VIRTUAL_ENV", "UV_PYTHON", "UV_SYSTEM_PYTHON", "UV_PROJECT_ENVIRONMENT")


class Uv:
    """A uv executable with the environment variables of one task.

    Args:
        env: The task's variables, including its secrets.
        scratch: An empty directory for temporary files.
        mirror: The index that replaces PyPI, or "".
        locks: File descriptors that uv inherits, so that their locks last until it exits.
    """

    def __init__(
        self, program: str, env: Mapping[str, str], scratch: str, mirror: str = "", locks: Iterable[int] = ()
    ) -> None:
        self.env = {name: value for name, value in {**DEFAULTS, **env}.items() if name not in WITHHELD}
        self.scratch = scratch
        self.messages: deque[str] = deque()  # the last lines that the latest command wrote to stderr
        self.unmet_version: tuple[str, str] | None = None  # the project's `required-version`, and this uv's version
        self._program, self._mirror, self._locks = program, mirror, tuple(locks)

    def run(self, *arguments: str, cwd: str = "", stdin: str = "", is_quiet: bool = False) -> str:
        """Return uv's output, and copy its messages to the task's log. Raise `Refusal` with uv's error if it fails.

        A command that is not quiet is repeated for two minutes after network errors, unless UV_HTTP_RETRIES is set.
        """
        for delay_s in () if is_quiet or "UV_HTTP_RETRIES" in self.env else _RETRY_DELAYS_S:
            try:
                return self._run_once(arguments, cwd, stdin, is_quiet)
            except Refusal as error:
                if not _TRANSIENT.search(error.message):
                    raise
            notice(f"the package index is unavailable; trying again in {delay_s} s")
            time.sleep(delay_s)
        return self._run_once(arguments, cwd, stdin, is_quiet)

    def _run_once(self, arguments: Iterable[str], cwd: str, stdin: str, is_quiet: bool) -> str:
        lines = self.messages = deque[str](maxlen=ERROR_LINES)
        with tempfile.TemporaryFile(dir=self.scratch) as source, tempfile.TemporaryFile(dir=self.scratch) as output:
            source.write(stdin.encode())
            source.seek(0)
            with subprocess.Popen(
                [self._program, *arguments], cwd=cwd or self.scratch, env=self.env, pass_fds=self._locks,
                stdin=source, stdout=output, stderr=subprocess.PIPE, encoding="utf-8", errors="replace",
            ) as process:  # fmt: skip
                try:
                    for line in process.stderr or ():
                        lines.append(line)
                        if not is_quiet:
                            print(line, end="", file=sys.stderr, flush=True)
                except BaseException:  # the task is being stopped
                    process.kill()
                    raise
            if process.returncode:
                error = re.split(r"(?m)^error: ", "".join(lines), maxsplit=1)[-1]
                error = re.sub(r"\n\s*cause:", ":", error.partition("\nhint: ")[0])  # the log has the hints
                message = " ".join(error.split())[:ERROR_CHARS] or f"uv exited with code {process.returncode}"
                if "flowforge-daemon" in error:
                    raise Refusal(message.rstrip("."), hint=_FFD_HINT)
                raise Refusal(message)
            output.seek(0)
            return output.read().decode()

    def mirror_arguments(self, options: Iterable[str]) -> list[str]:
        """Return the arguments that select the mirror, unless the task or its requirements name an index of their own.

        `options` are the index options in the requirements, which a command-line argument would override.
        """
        has_own = any(line.startswith("--index-url ") and line.rstrip("/") != PYPI for line in options)
        if not self._mirror or has_own or self.env.get("UV_DEFAULT_INDEX") or self.env.get("UV_INDEX_URL"):
            return []
        return ["--default-index", self._mirror]

    def create_venv(self, path: str, python: str) -> str:
        """Create an empty virtual environment and return its interpreter.

        `python` is a path, a version, or "" for the first python3 on the PATH. uv downloads a version that is missing.
        """
        if not python:
            python = shutil.which("python3", path=self.env.get("PATH")) or "3"
        elif "/" not in python:
            try:  # Unlike `uv venv`, this command also considers the interpreters of virtual environments.
                python = self.run("python", "find", "--no-project", python, is_quiet=True).strip()
            except Refusal:
                print(f"Python {python} is not installed; trying to download it", file=sys.stderr, flush=True)
        self.run("venv", "--no-project", "--python", python, path, is_quiet=True)
        return f"{path}/bin/python"


def is_usable(program: str) -> bool:
    """Return whether `program` runs on this machine and is a recent enough uv."""
    try:
        result = subprocess.run([program, "--version"], capture_output=True, text=True, errors="replace", check=False)
    except OSError:
        return False
    version = re.match(r"uv (\d+)\.(\d+)", result.stdout)
    return version is not None and (int(version[1]), int(version[2])) >= MIN_VERSION
