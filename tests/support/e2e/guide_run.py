"""Run a guide's training recipe on a real daemon, with the tiny models and injected faults in `trainers`."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import anyio

from support.doc_pages import FENCE, ROOT
from support.e2e.harness import RealDaemon
from support.e2e.incident_scenario import SETTINGS
from support.forked_cli import run_ffd
from support.waiting import eventually

WAIT_S = 300


class GuideRun:
    """A project directory with a page's files, and the run of its workflow. See `orders.py` for the faults."""

    def __init__(self, daemon: RealDaemon, directory: Path, page: Path, name: str) -> None:
        self.daemon = daemon
        self.name = name
        self.project = directory / "project"
        self.orders = directory / "orders"
        self.orders.mkdir(parents=True)
        shutil.copytree(ROOT / "tests/support/e2e/trainers", self.project)
        for _, info, body in FENCE.findall(page.read_text()):
            if info.startswith(" file="):
                (self.project / info.removeprefix(" file=")).write_text(body)

    def edit(self, old: str, new: str) -> None:
        file = self.project / f"{self.name}.yaml"
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))

    def ffd(self, command: str, exit_code: int = 0) -> str:
        result = run_ffd("--address", self.daemon.address, *command.split(), cwd=self.project)
        assert result.returncode == exit_code, result
        return result.stdout

    def order(self, *orders: str) -> None:
        for order in orders:
            (self.orders / order).touch()

    def reach(self, order: str) -> None:
        eventually((self.orders / f"{order}.taken").exists, what=order, timeout_s=WAIT_S)

    def wait_for(self, view: str, text: str) -> None:
        eventually(lambda: self.ffd(f"{view} {self.name}/train"), lambda output: text in output, timeout_s=WAIT_S)

    def finish(self, exit_code: int = 0) -> None:
        eventually(lambda: not json.loads(self.ffd("ls --state accepted --state running -o json")), timeout_s=WAIT_S)
        self.ffd(f"wait {self.name}", exit_code)
        assert json.loads(self.ffd(f"get {self.name} -o json"))["doubts"] == []

    def attempts(self) -> list[dict[str, Any]]:
        return json.loads(self.ffd(f"describe {self.name}/train[0] -o json"))["item"]["attempts"]

    def steps(self) -> list[list[dict[str, Any]]]:
        """Return the recorded steps of each attempt that trained."""
        attempts: dict[int, list[dict[str, Any]]] = {}
        for entry in map(json.loads, (self.orders / "steps").read_text().splitlines()):
            attempts.setdefault(entry["attempt"], []).append(entry)
        return list(attempts.values())

    def after(self, step: int) -> dict[str, Any]:
        """Return the latest record of a step."""
        return [entry for attempt in self.steps() for entry in attempt if entry["step"] == step][-1]


@contextmanager
def training_daemon(directory: Path) -> Iterator[RealDaemon]:
    """Run a daemon with six nodes of one simulated GPU each, and cancel its runs at the end."""
    (directory / "ffd.toml").write_text(SETTINGS)
    daemon = RealDaemon(directory / "d", "--config", str(directory / "ffd.toml"), "--pretend", "6x1:H100")
    anyio.run(daemon.start)
    try:
        yield daemon
        for workflow in json.loads(run_ffd("--address", daemon.address, "ls", "-o", "json").stdout):
            for command in (["describe"], ["logs", "--tail", "40"], ["cancel", "--now"], ["wait"]):
                print(run_ffd("--address", daemon.address, *command, workflow["id"]).stdout)  # shown on failure
    finally:
        daemon.stop()
