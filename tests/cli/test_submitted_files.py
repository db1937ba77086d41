"""A task without `code` gets the submitted text. A change of data that is not stored leaves a doubt."""

import json

import pytest
from support.doc_pages import PageRunner
from support.e2e.staging import python_gate
from support.forked_cli import run_ffd
from support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.safety]
WAIT = python_gate()
DAEMON = ["daemon", "run", "--pretend", "1x1:H100"]


@pytest.fixture
def user(tmp_path_factory):
    runner = PageRunner(tmp_path_factory.mktemp("files"))
    runner._start(DAEMON)
    yield runner
    runner.close()


def ffd(user, *words):
    output = run_ffd(*words, cwd=user.home / "work", env=user.environment, merges_stderr=True).stdout
    return " ".join(output.split())


def doubts(user, name):
    ffd(user, "wait", name)
    page = json.loads(ffd(user, "get", name, "-o", "json"))
    assert page["state"] == "succeeded"
    return [doubt["text"].partition(" changed after submission")[0] for doubt in page["doubts"]]


@pytest.mark.full
def test_a_queued_command_keeps_its_submitted_text_across_a_daemon_restart(user):
    work = user.home / "work"
    for name in ("config.yaml", "data.csv", "saved.yaml", "results.txt"):
        (work / name).write_text("1\n")
    (work / ".gitignore").write_text("data.csv")
    ffd(user, "submit", "--name", "first", "--gpus", "1", "--", "sh", "-c", WAIT)
    commands = {
        "edited": ("python3", "-c", "import shutil; shutil.copy('config.yaml', 'got')"),
        "data": ("sh", "-c", "cat data.csv"),
        "saved": ("cat", "saved.yaml"),
        "writer": ("sh", "-c", "echo 2 >> results.txt"),
    }
    for name, command in commands.items():
        ffd(user, "submit", "--name", name, "--gpus", "1", "--", *command)
    for name in ("config.yaml", "data.csv", "results.txt"):
        (work / name).write_text("2\n")
    (work / "saved.yaml").write_text("1\n")
    user.daemon.terminate()
    user._wait()
    user.daemon = None
    user._start(DAEMON)
    (work / "go").touch()
    found = {name: doubts(user, name) for name in commands}
    assert found == {"edited": [], "data": ["data.csv"], "saved": [], "writer": []}
    assert (work / "got").read_text() == "1\n"

    ffd(user, "retry", "--yes", "edited/main")
    assert doubts(user, "edited") == [] and (work / "got").read_text() == "2\n"
    assert list(user.home.glob("state/**/submitted/packs/*"))
    for name in ("first", *commands):
        ffd(user, "rm", "--yes", f"{name}.1")
    eventually(lambda: not list(user.home.glob("state/**/submitted-files/*")))
    eventually(lambda: not list(user.home.glob("state/**/runs/submitted/*/*")))


def test_a_workflow_has_no_doubt_about_files_that_an_earlier_task_writes(user):
    work = user.home / "work"
    for name in ("train.sh", "made.sh", "features.csv"):
        (work / name).write_text("true\n")
    (work / "prep.sh").write_text(f"echo new >> features.csv; {WAIT}")
    tasks = {
        "prep": {"run": "echo 'echo new' > made.sh; sh prep.sh"},
        "healthy": {"needs": ["prep"], "run": "sh made.sh features.csv"},
        "train": {"needs": ["prep"], "run": "sh train.sh features.csv"},
    }
    (work / "w.json").write_text(json.dumps({"name": "w", "tasks": tasks}))
    ffd(user, "submit", "w.json")
    eventually((work / "started").exists)
    for name in ("train.sh", "prep.sh"):
        with (work / name).open("a") as file:
            file.write("\n")
    (work / "go").touch()
    assert doubts(user, "w") == [] and "train.sh changed after submission" in ffd(user, "logs", "w/train")


def test_a_restart_takes_an_edit_without_a_doubt(user):
    work = user.home / "work"
    (work / "train.sh").write_text(WAIT)
    ffd(user, "submit", "--", "sh", "train.sh")
    eventually((work / "started").exists)
    (work / "new.sh").write_text("true")
    (work / "new.sh").replace(work / "train.sh")
    ffd(user, "restart", "train")
    assert doubts(user, "train") == []
