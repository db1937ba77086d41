"""Work that a release stores beside the running workflow of a `Scenario`, and that must survive an upgrade.

later     a run that waits for that workflow
minutely  a schedule with a code snapshot and a secret
memo      a Python workflow whose first task has a cached, pickled result
"""

import json
from pathlib import Path
from typing import Any

from ffd import __version__
from support.e2e.upgrade_scenario import SECRET, Scenario
from support.waiting import eventually

MEMO = """
import datetime, fractions, os
import ffd

@ffd.task(cache=True)
def draw() -> ffd.Pickled[object]:
    return {"nonce": os.urandom(8).hex(), "day": datetime.date(2000, 1, 2), "share": fractions.Fraction(1, 3)}

@ffd.task
def show(value: ffd.Pickled[object]) -> str:
    return "{nonce} {day} {share}".format(**value)

@ffd.workflow
def memo():
    return {"text": show.step(draw.step())}
"""
REPORT = f"""
import os, ffd
assert os.environ["TOKEN"] == {SECRET!r}
ffd.set_output("version", ffd.__version__)
"""


class StoredWork:
    """Stores and checks the work. `directory` is a new one for its files. The `scenario` must have started."""

    def __init__(self, scenario: Scenario, directory: Path) -> None:
        self._ffd, self._directory = scenario.ffd, directory
        self._scenario = scenario

    def store(self, **defaults: object) -> None:
        """Submit everything to the old daemon."""
        (self._directory / "memo").mkdir(parents=True)
        (self._directory / "memo/memo.py").write_text(MEMO)
        self._ffd("run", str(self._directory / "memo/memo.py"))

        later = self._write("later", {"run": "echo waited"}, defaults)
        self._ffd("submit", later, "--after", self._scenario.name)

        task = {
            "run": "python3 report.py",
            "secrets": {"TOKEN": "hub/token"},
            "outputs": {"version": "string"},
        }
        outputs = {"version": "${{ tasks.a.outputs.version }}", "time": "${{ run.scheduled_at }}"}
        minutely = self._write("minutely", task, defaults, code=".", outputs=outputs)
        (self._directory / "minutely/report.py").write_text(REPORT)
        self._ffd("schedule", "set", "minutely", minutely, "--cron", "* * * * *")

    def check(self) -> None:
        """Check everything on the new daemon, once the scenario has finished."""
        self._ffd("wait", "later", "--timeout", "180s")
        assert self._ffd("logs", "later").count("waited") == 1

        self._ffd("run", str(self._directory / "memo/memo.py"))
        before, after = (self._page(f"memo.{number}")["results"]["text"] for number in (1, 2))
        assert before == after and after.endswith(" 2000-01-02 1/3"), (before, after)

        eventually(self._scheduled_outputs, _has_new_version, what="the schedule", timeout_s=240)
        self._ffd("schedule", "pause", "minutely")
        self._ffd("wait", "--all", "--timeout", "180s")
        times = [outputs["time"] for outputs in self._scheduled_outputs()]
        assert len(times) == len(set(times)), times

    def _write(self, name: str, task: dict[str, object], defaults: object, **fields: object) -> str:
        path = self._directory / name / "workflow.json"
        path.parent.mkdir()
        path.write_text(json.dumps({"name": name, "defaults": defaults, "tasks": {"a": task}, **fields}))
        return str(path)

    def _page(self, run: str) -> dict[str, Any]:
        return json.loads(self._scenario.output("get", run, "-o", "json"))

    def _scheduled_outputs(self) -> list[dict[str, str]]:
        """Return the outputs of the schedule's finished runs, none of which may have failed."""
        runs = self._scenario.output("ls", "--label", "schedule=minutely", "-o", "name").split()
        pages = [self._page(run) for run in runs]
        assert not any(page["state"] in ("failed", "cancelled") for page in pages), pages
        return [page["results"] for page in pages if page["state"] == "succeeded"]


def _has_new_version(runs: list[dict[str, str]]) -> bool:
    return any(outputs["version"] == __version__ for outputs in runs)
