"""Get the files of running, failed, timed-out and cancelled tasks with `ffd cp` and `store_on_failure`."""

import json
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
from click.testing import CliRunner
from support.e2e.harness import RealDaemon

import ffd
from ffd.cli.main import main
from ffd.daemon.backup.blob_check import check_references
from ffd.host.config.settings import load

pytestmark = pytest.mark.safety

WAIT_S = 120
MODEL = {"model": {"path": "out", "store_on_failure": True}}
SAVE = "mkdir -p out; echo $FFD_TASK $FFD_ATTEMPT > out/rank$FFD_RANK"
READY = 'touch "$READY/$FFD_TASK.$FFD_RANK"'
TASKS: dict[str, Any] = {
    "crash": {"run": f"{SAVE}; echo oops; exit 3", "retry": {"max": 1, "backoff": "1ms"}, "cache": True},
    "large": {"run": f"{SAVE}; head -c 3000000 /dev/urandom > out/big; exit 4"},
    "gang": {
        "run": f'{SAVE}; {READY}; [ $FFD_RANK = 1 ] || exec sleep 600; until [ -e "$READY/gang.0" ]; do sleep 0.1; done'
        "; exit 5",
        "gang": 2,
    },
    "deaf": {"run": f"trap '' TERM; {SAVE}; echo ready; sleep 600", "checkpoint": {"path": "out", "grace": "100ms"}},
}
Cli = Callable[..., tuple[int, str]]


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    state = tmp_path_factory.mktemp("s")
    (state / "ffd.toml").write_text(f'[daemon]\nstate_dir = "{state}"\n[blobs]\nproject_bytes = "2MiB"\n')
    started = RealDaemon(state, "--pretend", "2x2:H100", "--config", str(state / "ffd.toml"))
    anyio.run(started.start)
    yield started
    started.stop()
    assert not [line for line in started.lines if "Traceback" in line]


@pytest.fixture
def cli(daemon: RealDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cli:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path)

    def run(*arguments: str) -> tuple[int, str]:
        result = CliRunner().invoke(main, ["--address", daemon.address, *arguments], catch_exceptions=False)
        return result.exit_code, result.output

    return run


def submit(daemon: RealDaemon, name: str, tasks: dict[str, Any], **fields: Any) -> ffd.Run:
    path = Path(f"project/{name}.json")
    path.write_text(json.dumps({"name": name, "fail_fast": False, "tasks": tasks, **fields}))
    return ffd.connect(daemon.address).submit(path)


def content(path: str) -> dict[str, str]:
    return {each.name: each.read_text().strip() for each in Path(path).iterdir()}


@pytest.mark.slow
def test_the_files_of_unsuccessful_attempts(daemon: RealDaemon, cli: Cli, tmp_path: Path) -> None:
    tasks = {name: {**task, "artifacts": MODEL, "env": {"READY": str(tmp_path)}} for name, task in TASKS.items()}
    tasks["reader"] = {"run": "true", "inputs": {"in": "${{ tasks.crash.artifacts.model.uri }}"}}
    run = submit(daemon, "w", tasks, code=".")
    try:
        next(line for line in run["deaf"].follow() if "ready" in line)
        assert cli("cp", "w/deaf:out/rank0", "live") == (0, f"{tmp_path}/live\n")
        assert Path("live").read_text() == "deaf 1\n"
    finally:
        assert cli("cancel", "w/deaf")[0] == 0
        run.wait(WAIT_S)
    pages = {page["name"]: page for page in json.loads(cli("describe", "w", "-o", "json")[1])["tasks"]}
    causes = {name: pages[name]["cause"]["message"].partition(" by ")[0] for name in TASKS}
    assert causes == {"crash": "exit code 3", "large": "exit code 4", "gang": "exit code 5", "deaf": "cancelled"}
    assert pages["crash"]["cause"]["tail"].startswith("oops") and pages["reader"]["state"] == "skipped"
    assert "would exceed its quota" in run["large"].logs() and "killing the program" in run["deaf"].logs()
    check_artifacts(cli)
    check_copies(cli, daemon)
    shutil.rmtree(daemon.state / "blobs/projects")
    (problem,) = anyio.run(check_references, load((daemon.state / "ffd.toml").read_text(), "ffd.toml")).problems
    assert "artifact model of w.1" in problem


def check_artifacts(cli: Cli) -> None:
    names = ["crash#1:0", "crash#2:0", "deaf#1:0", "gang#1:0", "gang#1:1"]
    assert sorted(cli("artifact", "ls", "w", "-o", "name")[1].splitlines()) == [f"w.1/{each} model" for each in names]
    assert "unsuccessful attempt 1, rank 1" in cli("artifact", "ls", "w/gang")[1]
    for number, (ref, files, warning) in enumerate(
        [
            ("crash", {"rank0": "crash 2"}, "from attempt 2, which did not succeed"),
            ("crash#1", {"rank0": "crash 1"}, "from attempt 1"),
            ("deaf", {"rank0": "deaf 1"}, "from attempt 1"),
            ("gang", {"rank0": "gang 1"}, "other ranks' files from 'w.1/gang#1:1'"),
            ("gang.1", {"rank1": "gang 1"}, "from attempt 1"),
        ]
    ):
        code, text = cli("artifact", "get", f"w/{ref}", "model", f"model{number}")
        assert code == 0 and warning in text and content(f"model{number}") == files, text
    assert [cli("artifact", "get", f"w/{ref}", "model")[0] for ref in ("large", "crash#3", "gang.2")] == [6, 6, 6]


def check_copies(cli: Cli, daemon: RealDaemon) -> None:
    for number, (arguments, files) in enumerate(
        [
            (["w/crash:out"], {"rank0": "crash 2"}),
            (["w/crash#1:out"], {"rank0": "crash 1"}),
            (["w/gang#1:1:out"], {"rank1": "gang 1"}),
            (["w/gang:out", "--rank", "1"], {"rank1": "gang 1"}),
            (["w/deaf:.", "--checkpoint"], {"rank0": "deaf 1"}),
        ]
    ):
        assert cli("cp", *arguments, f"copy{number}")[0] == 0 and content(f"copy{number}") == files
    assert cli("cp", "w/deaf:.")[0] == 0 and content("deaf/out") == {"rank0": "deaf 1"}
    assert cli("cp", "w/large:out/big")[0] == 0 and os.path.getsize("big") == 3_000_000
    work = daemon.state / "runs/1/crash.0.1.work"
    shutil.rmtree(work)
    work.symlink_to(daemon.state)
    for source, expected, message in [
        ("w/large:out/big", 7, "pass --force"),
        ("w/crash:none", 6, "there is no file"),
        ("w/crash:../crash.0.2.log", 4, "outside the task's"),
        ("w/crash#1:ffd.toml", 4, "outside the task's"),
        ("w/crash#3:out", 6, "its latest attempt is 2"),
        ("w/gang.2:out", 6, "its ranks are 0 to 1"),
        ("w/reader:out", 6, "has not started"),
        ("w:out", 2, "has several tasks"),
        ("w/crash", 2, "expected a task and a path"),
    ]:
        code, text = cli("cp", source)
        assert code == expected and message in text, (source, text)
    assert "task=crash item=0 attempt=1 rank=0 path='out'" in cli("audit", "-o", "json")[1]


@pytest.mark.slow
def test_a_task_in_the_directory_of_its_submission(daemon: RealDaemon, cli: Cli) -> None:
    task = {"run": f"{SAVE}; ln -s {daemon.state}/ffd.toml out/link", "foreach": [1, 2], "max_parallel": 1}
    submit(daemon, "plain", {"t": {**task, "run": f"{task['run']}$FFD_ITEM"}}).wait(WAIT_S)
    assert "has several items" in cli("cp", "plain:out", "copy")[1]
    assert "no checkpoint directory" in cli("cp", "--checkpoint", "plain/t[1]:.")[1]
    code, text = cli("cp", "plain/t[1]:out", "copy")
    assert (code, content("copy")) == (0, {"rank0": "t 1"}) and "left out copy/link1, because it is a link" in text
    assert cli("cp", "plain/t[0]:.")[0] == 0 and sorted(os.listdir("t")) == ["copy", "out", "project"]
    os.symlink("out", "alias")
    for path, destination in [("out", "."), ("out/rank0", "alias")]:
        code, text = cli("cp", "--force", f"plain/t[1]:{path}", destination)
        assert code == 7 and "would replace the original" in text
    assert sorted(os.listdir("out")) == ["link0", "link1", "rank0"]
    assert cli("cp", "--force", "plain/t[1]:out/rank0", "copy")[0] == 0
    assert cli("cp", "plain/t[1]:out/rank0", "-")[0] == 2


@pytest.mark.slow
def test_a_preempted_attempt_stores_nothing(daemon: RealDaemon, cli: Cli) -> None:
    task = {"run": f"{SAVE}; [ $FFD_ATTEMPT = 1 ] || exit 2; echo ready; sleep 600", "artifacts": MODEL}
    run = submit(daemon, "drained", {"t": task}, code=".")
    try:
        next(line for line in run["t"].follow() if "ready" in line)
    finally:
        (node,) = json.loads(cli("describe", "drained", "-o", "json")[1])["tasks"][0]["nodes"]
        assert cli("nodes", "drain", node)[0] == 0
        run.wait(WAIT_S)
    assert cli("artifact", "ls", "drained", "-o", "name") == (0, "drained.1/t#2:0 model\n")
