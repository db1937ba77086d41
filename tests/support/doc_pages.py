"""Run the commands on a page of the documentation."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Collection
from functools import partial
from pathlib import Path

import pytest

from support.forked_cli import run_ffd
from support.waiting import eventually

ROOT = Path(__file__).parents[2]
FENCE = re.compile(r"^```(\w+)([^\n`]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
TIMEOUT_S = 60.0


class PageRunner:
    """A runner for the examples on one page, with its own directory and daemon."""

    def __init__(self, home: Path, python_timeout_s: float = TIMEOUT_S) -> None:
        self.home = home
        self.python = sys.executable  # runs the page's `python` commands
        self.python_timeout_s = python_timeout_s
        self.daemon: subprocess.Popen[str] | None = None
        self.warnings: list[str] = []  # the printed lines that have a warning
        self._succeeded: list[str] = []  # the commands that have run a workflow or a program to its end
        (home / "work").mkdir()
        (home / "run").mkdir(mode=0o700)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("FFD_", "XDG_"))}
        self.environment = {
            **inherited,
            "XDG_STATE_HOME": str(home / "state"),
            "XDG_CONFIG_HOME": str(home / "config"),
            "XDG_RUNTIME_DIR": str(home / "run"),
            "PYTHONPATH": str(ROOT),
            "PYTHONUNBUFFERED": "1",  # interleave stdout and stderr as a terminal would
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
            "COLUMNS": "120",
        }

    def run(self, text: str) -> int:
        """Run and check the examples in `text`. Return the number of commands that were run."""
        count = 0
        for kind, info, body in FENCE.findall(text):
            options = dict(word.split("=", 1) for word in shlex.split(info) if "=" in word)
            if kind in ("yaml", "python", "toml", "csv") and "file" in options:
                (self.home / "work" / options["file"]).parent.mkdir(parents=True, exist_ok=True)
                (self.home / "work" / options["file"]).write_text(body)
            elif kind == "console" and "skip" in options:
                print(f"not run: {options['skip']}: {body.splitlines()[0]}")
            elif kind == "console":
                if "awaits" in options:
                    eventually(partial(self._has_run, options["awaits"]), what=options["awaits"])
                count += self._console(body, int(options.get("exit", "0")))
        return count

    def run_again(self) -> None:
        """Repeat the successful runs, which now find the files and cached results of the first time."""
        for command in dict.fromkeys(self._succeeded):
            if self.daemon or "--address" not in command:  # The page may have stopped its daemon.
                self._check_command(command, [], 0)

    def check_doubts(self, expected_kinds: Collection[str] = ()) -> None:
        """Check that the runs so far have doubts of exactly these kinds."""
        listed = run_ffd("ls", "--all-projects", "-o", "json", cwd=self.home / "work", env=self.environment)
        if listed.returncode and not any(self.home.glob("state/**/*.db")):  # The page has run no workflow.
            return
        doubts = [doubt for run in json.loads(listed.stdout) for doubt in run["doubts"]]
        assert {doubt["kind"] for doubt in doubts} == set(expected_kinds), doubts

    def _has_run(self, ref: str) -> bool:
        return self._ffd("get", ref).returncode == 0

    def _console(self, body: str, exit_code: int) -> int:
        steps: list[tuple[str, list[str]]] = []
        for line in body.replace("|\n  ", "| ").splitlines():  # A pipeline can continue on an indented line.
            if line.startswith("$ "):
                steps.append((line.removeprefix("$ "), []))
            else:
                steps[-1][1].append(line)
        for index, (command, expected) in enumerate(steps):
            self._check_command(command, expected, exit_code if index == len(steps) - 1 else 0)
            if command.startswith(("ffd run ", "python ")) and exit_code == 0 and "^C" not in expected:
                self._succeeded.append(command)
        return len(steps)

    def _check_command(self, command: str, expected: list[str], exit_code: int) -> None:
        words = shlex.split(command)
        known = ("ffd", "python", "xargs")
        assert words[0] in known, f"only {known} can be run here (or mark the block skip=REASON): {command}"
        if words[-1] == "&":
            self._start(words[1:-1])
            return
        if "jq" in words and not shutil.which("jq"):
            pytest.skip("jq is not installed")
        if "|" in words or words[0] == "xargs":
            result = self._program("bash", "-o", "pipefail", "-c", command)
        elif words[0] == "ffd":
            result = self._ffd(*words[1:])
        else:
            result = self._python(*words[1:])
        assert result.returncode == exit_code, f"$ {command}: exit code {result.returncode}\n{result.stdout}"
        self.warnings += [line for line in result.stdout.splitlines() if "warning" in line]
        missing = first_missing(expected, result.stdout.splitlines())
        assert missing is None, f"$ {command}: {missing!r} not found in the output:\n{result.stdout}"
        if words[1:3] == ["daemon", "stop"]:
            self._wait()

    def _ffd(self, *words: str) -> subprocess.CompletedProcess[str]:
        return run_ffd(*words, cwd=self.home / "work", env=self.environment, merges_stderr=True)

    def _python(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self._program(self.python, *words)

    def _program(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            words, cwd=self.home / "work", env=self.environment,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            timeout=self.python_timeout_s,
        )  # fmt: skip

    def _start(self, words: list[str]) -> None:
        assert self.daemon is None
        self.daemon = subprocess.Popen(
            [sys.executable, "-m", "ffd.cli.main", *words], cwd=self.home / "work", env=self.environment,
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True,
        )  # fmt: skip
        assert self.daemon.stderr is not None
        lines: list[str] = []
        for line in self.daemon.stderr:
            lines.append(line)
            if '"event": "loaded"' in line:
                return
        raise AssertionError(f"the daemon exited during startup: {''.join(lines)}")

    def close(self) -> None:
        """Stop the daemon, if one is running. Cancel its workflows first, since tasks would outlive it."""
        if self.daemon is not None:
            live = [word for state in ("accepted", "running", "suspended") for word in ("--state", state)]
            for workflow in json.loads(self._ffd("ls", "--all-projects", *live, "-o", "json").stdout):
                self._ffd("cancel", "--now", str(workflow["id"]))
                self._ffd("wait", str(workflow["id"]))
            self.daemon.terminate()
            self._wait()

    def _wait(self) -> None:
        if self.daemon is not None:
            self.daemon.communicate(timeout=TIMEOUT_S)
            self.daemon = None


def write_readme_files(directory: Path) -> None:
    """Create a directory with the files that the README tells its reader to save."""
    directory.mkdir()
    for _, info, body in FENCE.findall((ROOT / "README.md").read_text()):
        if info.startswith(" file="):
            (directory / info.removeprefix(" file=")).write_text(body)


def first_missing(expected: list[str], lines: list[str]) -> str | None:
    """Return the first expected line that is missing from `lines` or out of order, or None if all match."""
    rest = iter(lines)
    for wanted in expected:
        pattern = re.compile(r"\s*" + ".*".join(map(re.escape, wanted.strip().split("..."))) + r"\s*")
        if wanted.strip() not in ("", "...") and not any(pattern.fullmatch(line) for line in rest):
            return wanted
    return None
