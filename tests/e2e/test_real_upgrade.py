"""A personal daemon of the last release is upgraded with the commands of the manual."""

import json
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.e2e.installations import METHODS, UV_TOOL, VENV, Installation
from support.e2e.releases import NEWEST
from support.e2e.stored_work import StoredWork
from support.e2e.upgrade_scenario import Scenario
from support.tiers import full_except
from support.waiting import eventually

SMALL = {"cpus": 0.1}


@pytest.fixture
def home() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="ffd-home-", dir="/tmp") as directory:  # uv links files from its cache
        yield Path(directory)


@pytest.mark.safety
@pytest.mark.server
@pytest.mark.timeout(900)
@pytest.mark.parametrize("method", full_except([UV_TOOL], METHODS))
def test_nothing_is_lost_or_run_twice(home: Path, method: str) -> None:
    installation = Installation(home, method, compiles=False)

    def command(*arguments: str) -> list[str]:
        return ["env", "-i", f"--chdir={home}", f"HOME={home}", f"PATH={installation.path}", "ffd", *arguments]

    scenario = Scenario("upgrade", command, home)
    work = StoredWork(scenario, home / "stored")
    installation.install_release(NEWEST)
    scenario.ffd("daemon", "start")
    try:
        scenario.start(NEWEST, resources=SMALL)
        start_stale_task(scenario, home)
        work.store(resources=SMALL)
        scenario.ffd("daemon", "stop")
        installation.upgrade()
        scenario.ffd("daemon", "start")

        scenario.check_copy()
        scenario.check_exec_and_stack()
        scenario.finish(keeps_old_sdk=method == VENV)
        work.check()
        doubts = json.loads(scenario.output("get", "stale", "-o", "json"))["doubts"]
        assert [doubt["kind"] for doubt in doubts] == ["artifact"]
    finally:
        (home / "gate").touch()
        scenario.ffd("daemon", "stop")


def start_stale_task(scenario: Scenario, home: Path) -> None:
    """Start a task that does not write its artifact. At its end, a script of the old release must notice that."""
    (home / "model").write_text("from an earlier run")
    script = ": > ready; until [ -e gate ]; do sleep 0.2; done"
    task = {"run": script, "resources": SMALL, "artifacts": {"model": {"path": "model"}}}
    (home / "stale.json").write_text(json.dumps({"name": "stale", "tasks": {"a": task}}))
    scenario.ffd("submit", "stale.json")
    eventually((home / "ready").exists)
