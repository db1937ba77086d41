"""Read-only inputs on the local runtime, with a real daemon."""

import os
import runpy
import shutil
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.read_only_scenario import FAILURE, INPUTS, READ, TASKS
from support.e2e.staging import WAIT_S, causes, daemon, stored, submit, submit_directory, succeed

import ffd
from ffd.sdk.blob_store.client import BlobClient

__all__ = ["daemon", "submit_directory"]  # fixtures
pytestmark = pytest.mark.safety

STORE = f"envs/inputs-{os.getuid()}"
FLOW = """
import os, pathlib, ffd

@ffd.task(typed=True)
def make() -> ffd.File:
    pathlib.Path("w.bin").write_text("good")
    return ffd.File("w.bin")

@ffd.task
def number() -> ffd.Pickled[complex]:
    return 1j

@ffd.task(typed=True, read_only=["model", "parts", "value"])
def use(model: ffd.File, parts: list[ffd.File], value: ffd.Pickled[complex], own: ffd.File) -> ffd.File:
    assert [os.path.islink(each) for each in (model, *parts, own)] == [True, True, False]
    assert (os.path.basename(model), value) == ("w.bin", 1j)
    print(os.stat(model).st_ctime_ns)
    return model

@ffd.task(read_only=True)
def again(model: ffd.File) -> None:
    print(os.stat(model).st_ctime_ns)

@ffd.workflow
def flow():
    model = make.step()
    again.step(use.step(model, [model], number.step(), model))

@ffd.workflow
def misspelled():
    again.options(read_only=["modle"]).step(make.step())
"""


def reader(daemon: RealDaemon, content: bytes, script: str, project: str = "default") -> dict:
    """Upload a file, and return a task that gets it as `f`. An expression hides the URI from the submission's check."""
    digest = BlobClient(daemon.address, "", project).put(content)
    return {"run": script, "inputs": {"f": {"uri": f"ffd://{project}/${{{{ '{digest}' }}}}", "read_only": True}}}


@pytest.mark.slow
def test_readers_share_one_copy_and_a_writer_fails_alone(daemon: RealDaemon) -> None:
    [(kind, message)] = causes(daemon, succeed(daemon, TASKS)).values()
    assert kind == "error" and FAILURE in message
    assert not list(daemon.state.glob("runs/*/readers.*.work/model"))


def test_added_files_are_private_and_go_with_their_task(daemon: RealDaemon, tmp_path: Path) -> None:
    meet = f"touch {tmp_path}/$FFD_TASK; until [ -e {tmp_path}/a -a -e {tmp_path}/b ]; do sleep 0.1; done; "
    add = f'echo >model/$FFD_TASK; {meet}test "$(ls model | xargs)" = "$FFD_TASK w"'
    small = {"inputs": INPUTS, "resources": {"cpus": 0.1}}
    tasks = {
        "weights": TASKS["weights"],
        "a": {**small, "run": add},
        "b": {**small, "run": f"{add}; cp -r model $FFD_RUN_DIR; rm model/w"},
        "killed": {**small, "needs": ["a", "b"], "run": "echo >model/big; kill -KILL 0", "allow_failure": True},
        "later": {**small, "needs": ["killed"], "run": 'test "$(ls model)" = w; grep good $FFD_RUN_DIR/model/w'},
    }
    succeed(daemon, tasks)
    files = [name for _, _, names in os.walk(daemon.state / STORE) for name in names if "." not in name]
    assert sorted(files) == ["signature", "w"]


def test_no_result_depends_on_the_store(daemon: RealDaemon) -> None:
    nested = {"out/model": INPUTS["model"]}
    tasks = {
        "inside": {"inputs": nested, "run": "test ! -L out/model", "artifacts": stored("$PWD/out")},
        "plain": {"inputs": nested, "run": "test ! -L out/model", "artifacts": {"out": {"path": "out"}}},
        "copied": {"inputs": INPUTS, "run": READ + "mkdir out; cp -r model out", "artifacts": stored("out")},
        "moved": {"inputs": INPUTS, "run": READ + "mkdir out; mv model out", "artifacts": {"out": {"path": "out"}}},
    }
    others = {
        "weights": TASKS["weights"],
        "around": {"inputs": INPUTS, "run": "touch model/new", "artifacts": stored("model/new")},
        "saved": {"inputs": nested, "run": "test ! -L out/model", "checkpoint": {"path": "out"}},
        "verify": {"run": 'test -f "${{ tasks.moved.artifacts.out.uri }}/model/w"'},
    }
    done = succeed(daemon, tasks | others)
    assert "instead of sharing it, because its path overlaps an artifact" in done["inside"].logs()
    assert "instead of sharing" not in done["copied"].logs()
    shutil.rmtree(daemon.state / STORE)
    for name in tasks:
        done[name].download("out", name)
        assert Path(name, "model/w").read_text() == "good\n"


def test_a_hit_needs_the_projects_own_blob(daemon: RealDaemon) -> None:
    ours = reader(daemon, b"private", "readlink f")
    theirs = reader(daemon, b"private", "readlink f", "other")
    assert f"{STORE}/default/" in succeed(daemon, {"t": ours}).logs()
    assert f"{STORE}/other/" in succeed(daemon, {"t": theirs}, project="other").logs()
    shutil.rmtree(daemon.state / "blobs/projects/other")
    failed = submit(daemon, {"ours": ours, "theirs": theirs}, project="other", fail_fast=False).wait(WAIT_S)
    assert [row["state"] for row in failed.tasks] == ["failed", "failed"]


@pytest.mark.slow
def test_the_limit_applies_and_an_unusable_store_gives_a_copy(tmp_path: Path) -> None:
    Path("ffd.toml").write_text("[local]\ninputs_bytes = 5\n")
    small = RealDaemon(tmp_path / "s", "--config", "ffd.toml")
    anyio.run(small.start)
    try:
        for content in (b"old", b"new"):
            succeed(small, {"t": reader(small, content, "test -L f")})
        assert [path.read_text() for path in small.state.glob(f"{STORE}/*/*/content")] == ["new"]
        shutil.rmtree(small.state / STORE)
        (small.state / STORE).touch()
        assert "copying the input f" in succeed(small, {"t": reader(small, b"new", "grep new f")}).logs()
    finally:
        small.stop()


@pytest.mark.slow
def test_a_python_task_selects_its_read_only_arguments(daemon: RealDaemon, tmp_path: Path) -> None:
    Path("sharing.py").write_text(FLOW)
    module = runpy.run_path(str(tmp_path / "sharing.py"), run_name="sharing")
    done = ffd.connect(daemon.address).submit(module["flow"]).wait(WAIT_S, check=True)
    assert int(done["use"].logs()) == int(done["again"].logs())
    with pytest.raises(Exception, match="must be True or a list of its file arguments"):
        module["misspelled"].document()
