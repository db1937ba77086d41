"""Follow a page of the manual on two daemons, and list what differs.

The *observations* of a page are each command's exit code and whether it printed the documented lines, and the final
states, outputs, warnings and doubts of each run:

    {"$ ffd run fan.yaml": [0, None], "fan.1": {"state": "succeeded", "doubts": [], "merge": ...}}
"""

import json
import re
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

from ffd.core.workflow.one_line import ONE_LINE_ARTIFACT, ONE_LINE_TASK
from support.doc_pages import FENCE, PageRunner, first_missing

PYTHON_TIMEOUT_S = 600
PRETEND = re.compile(r" --pretend \S+")
ONE_LINE_JOB = re.compile(r"^ffd (?:run|submit) (?:.* )?-- .*?(?=  #|$)", re.MULTILINE)
# Parts of the documented output that name the local installation: its nodes, run IDs, daemon and terminal.
LOCAL_DETAILS = re.compile(r'node-\d+|(?<=",)\d+(?=,"default")|^no daemon is running.*|^ *inherited variables in .*')
ENDED = ("succeeded", "failed", "cancelled")

Observations = dict[str, Any]


def one_line_jobs(text: str) -> list[str]:
    """Return the one-line jobs that a page shows without their output."""
    return [job for kind, _, body in FENCE.findall(text) if kind == "sh" for job in ONE_LINE_JOB.findall(body)]


class Reader(PageRunner):
    """A runner that records what happens instead of checking it. With FFD_ADDRESS, it starts no daemon."""

    def __init__(self, home: Path, variables: Mapping[str, str]) -> None:
        home.mkdir(parents=True)
        super().__init__(home, PYTHON_TIMEOUT_S)
        self.environment |= variables
        self.is_remote = "FFD_ADDRESS" in variables
        self.observations: Observations = {}

    def _check_command(self, command: str, expected: list[str], exit_code: int) -> None:
        if command.startswith("ffd daemon "):
            if not self.is_remote:
                super()._check_command(command, expected, exit_code)
            return
        program, *words = shlex.split(PRETEND.sub("", command) if self.is_remote else command)
        result = self._ffd(*words) if program == "ffd" else self._python(*words)
        with (self.home / "transcript").open("a") as transcript:
            transcript.write(f"$ {command}\n{result.stdout}")
        output = result.stdout.replace(self.environment.get("FFD_PROJECT", "default"), "default")
        missing = first_missing([LOCAL_DETAILS.sub("...", line) for line in expected], output.splitlines())
        assert self.is_remote or missing is None, (command, missing, output)  # Two equal failures would prove nothing.
        name = f"$ {command}"
        while name in self.observations:
            name += " (again)"
        self.observations[name] = [result.returncode, missing]

    def _ffd(self, *words: str) -> subprocess.CompletedProcess[str]:
        if words[0] in ("run", "retry", "wait"):  # These can outlast the time limit of a forked command.
            return self._python("-P", "-m", "ffd.cli.main", *words)
        return super()._ffd(*words)

    def observe_runs(self) -> None:
        for run in json.loads(self._ffd("ls", "-o", "json").stdout):
            if run["state"] not in ENDED:
                self._ffd("wait", str(run["id"]), "--timeout", "5m")
            page = json.loads(self._ffd("describe", str(run["id"]), "-o", "json").stdout)
            self.observations[run["handle"]] = {
                "state": page["workflow"]["state"],
                "doubts": sorted(doubt["kind"] for doubt in page["workflow"]["doubts"]),
                # Only a remote one-line job needs a task that locks its packages.
                **{task["name"]: _result_of(task) for task in page["tasks"] if task["name"] != "python_env"},
            }


def _result_of(task: dict[str, Any]) -> dict[str, Any]:
    outputs = dict(task["outputs"])
    if task["name"] == ONE_LINE_TASK:  # A local job leaves its files in place.
        outputs.pop(ONE_LINE_ARTIFACT, None)
    if isinstance(outputs.get("data"), dict):  # The tutorial's ZIP files have headers that depend on Python's version.
        del outputs["data"]["sha256"]
    result = {name: task[name] for name in ("state", "counts", "reused_count", "warning")}
    return result | {"outputs": _without_locations(outputs)}


def _without_locations(value: Any) -> Any:
    """Reduce each artifact in a task's outputs to its size and checksum."""
    if isinstance(value, dict):
        return {name: _without_locations(each) for name, each in value.items() if name != "uri"}
    return [*map(_without_locations, value)] if isinstance(value, list) else value


def follow(text: str, home: Path, variables: Mapping[str, str], project: Path | None = None) -> Observations:
    """Run a page's commands in a new git repository, which starts with the program files of `project`."""
    with closing(Reader(home, variables)) as reader:
        if project:
            shutil.copytree(project, home / "work", dirs_exist_ok=True, ignore=shutil.ignore_patterns("workflow.yaml"))
        subprocess.run(["git", "init", "--quiet"], cwd=home / "work", check=True)
        reader.run(text)
        reader.observe_runs()
        return reader.observations


def differences(local: Observations, remote: Observations) -> dict[str, str]:
    """Return both sides of each observation that differs, by its name."""
    names = [name for name in local | remote if local.get(name) != remote.get(name)]
    return {name: f"locally {local.get(name)}, on the cluster {remote.get(name)}" for name in names}
