"""A task fails if it reads the snapshot's version of a file that an upstream task has rewritten."""

import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.e2e.team import User, team_daemon

from ffd.runner.changed_code import failing_on_stale_read

PREP = {"run": "echo 99 > gen/size.txt"}
READ = {"run": "cat gen/*"}
MAPPED = "import mmap; f = open('gen/size.txt'); print(mmap.mmap(f.fileno(), 0, prot=mmap.PROT_READ)[0])"
STORED = PREP | {"artifacts": {"size": {"path": "gen/size.txt", "store": True}}}


@pytest.fixture(scope="module")
def owner(tmp_path_factory: pytest.TempPathFactory) -> Iterator[User]:
    with team_daemon(tmp_path_factory.mktemp("stale")) as users:
        yield users["owner"]


def write_workflow(user: User, prep: dict[str, Any], train: dict[str, Any]) -> None:
    tasks = {"prep": prep, "between": {"needs": ["prep"], "run": "true"}, "train": {"needs": ["between"], **train}}
    user.write({"gen/size.txt": "10\n", "w.json": json.dumps({"code": ".", "tasks": tasks})})


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("prep", "train"),
    [
        (PREP | {"cache": True}, READ),  # The second run has a cache hit.
        (PREP, {"run": "cat gen/*; sleep 600"}),
        (PREP, {"command": ["python3", "-c", MAPPED]}),
        (PREP, {"run": "sed -i s/1/2/ gen/size.txt"}),
        (PREP | {"gang": 2}, READ),
        (PREP | {"artifacts": {"size": {"path": "gen/size.txt"}}}, READ),
    ],
)
def test_a_task_that_reads_the_old_version_fails(
    owner: User, tmp_path: Path, prep: dict[str, Any], train: dict[str, Any]
) -> None:
    user = owner.at(tmp_path)
    write_workflow(user, prep, train)
    for _ in range(2 if "cache" in prep else 1):
        user("run", "w.json", code=1)
        cause = user.tasks("@latest")["train"]["cause"]
        assert cause["kind"] == "input"
        assert "gen/size.txt, which the task prep" in cause["message"] and "`artifacts`" in cause["message"]


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("prep", "train"),
    [
        (PREP, {"run": "ls -l gen/size.txt; echo 5 > gen/size.txt; cat gen/size.txt"}),
        (STORED, {"inputs": {"gen/size.txt": "${{ tasks.prep.artifacts.size.uri }}"}, "run": "grep 99 gen/size.txt"}),
        (PREP, {"run": "echo 5 > new; mv new gen/size.txt; cat gen/size.txt"}),
        (PREP, READ | {"files": {"gen/size.txt": "5"}}),
        (PREP, READ | {"accept_doubts": ["stale_copy"]}),
        (PREP | {"accept_doubts": ["stale_copy"]}, READ),
        ({"run": "echo 10 > gen/size.txt"}, READ),
        ({"run": "true", "files": {"gen/size.txt": "5"}}, READ),
    ],
)
def test_other_tasks_are_not_affected(owner: User, tmp_path: Path, prep: dict[str, Any], train: dict[str, Any]) -> None:
    user = owner.at(tmp_path)
    write_workflow(user, prep, {"needs": ["prep", "between"], **train})
    page = user.run("w.json")
    assert not page.get("doubts") and "warning" not in page["said"]


def test_a_system_without_inotify_gives_a_doubt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ctypes.CDLL", lambda name: SimpleNamespace())
    plan = {"stale_files": {"size.txt": "prep"}, "inputs": {}}
    setup: Any = SimpleNamespace(plan=plan, directory=str(tmp_path), copies={f"{tmp_path}/size.txt": ()})
    doubts: list[Any] = []
    with failing_on_stale_read(setup, doubts):
        pass
    assert [doubt.kind for doubt in doubts] == ["stale_copy"]
