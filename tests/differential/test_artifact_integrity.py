"""Test on a real daemon that a reader gets the artifact that was registered, or fails and names the path."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from support.differential.project_directory import Directory
from support.differential.workflow_runner import Runner

from ffd.protocol.shapes import Submission

pytestmark = pytest.mark.slow

MODEL = "${{ tasks.train.artifacts.model.uri }}"
TRAIN = {"run": 'echo "${{ params.data }}" > "$FFD_ARTIFACT_model"', "artifacts": {"model": {"path": "model.bin"}}}
READ = {"run": f'echo "v=$(cat "{MODEL}")" >> "$FFD_OUTPUT"', "outputs": {"v": "string"}}


@pytest.fixture
def here(runner: Runner, tmp_path: Path) -> Directory:
    return Directory(runner, tmp_path)


@pytest.mark.parametrize("change", ["has changed", "no longer exists"])
def test_reader_fails_and_a_retry_runs_the_producer(here: Directory, runner: Runner, change: str) -> None:
    workflow = here.pause_at(
        "gate", train=TRAIN, gate={"run": "true", "needs": ["train"]}, read=READ | {"needs": ["gate"]}
    )
    if change == "has changed":
        assert here.run("junk", train=TRAIN).state == "succeeded"
    else:
        here.model.unlink()
    assert here.resume(workflow, "gate").causes["read"].startswith(f"input artifact model: {here.model} {change}")
    runner.portal.call(runner.client.retry, workflow)
    assert runner.wait_for_task(workflow, "gate", "unapproved")
    assert here.resume(workflow, "gate").tasks["read"] == ("succeeded", {"v": "good"})


def test_path_is_verified_after_passing_through_another_task(here: Directory) -> None:
    choose = {"run": f'echo "best={MODEL}" >> "$FFD_OUTPUT"', "outputs": {"best": "string"}}
    read = {"command": ["echo", "--model=${{ tasks.choose.outputs.best }}"]}
    workflow = here.pause_at("read", train=TRAIN, choose=choose, read=read)
    here.model.write_text("evil\n")
    assert f"{here.model} has changed" in here.resume(workflow, "read").causes["read"]


def test_artifact_is_verified_when_it_is_read_through_the_sdk(here: Directory, runner: Runner) -> None:
    program = "import ffd; ffd.set_output('v', open(ffd.get_input('train.model')['uri']).read())"
    read = {"command": ["python3", "-c", program], "needs": ["train"], "outputs": {"v": "string"}}
    workflow = here.pause_at("read", train=TRAIN, read=read)
    here.model.write_text("evil\n")
    assert here.resume(workflow, "read").causes["read"].startswith(f"input artifact model: {here.model} has changed")
    runner.portal.call(runner.client.retry, workflow)
    runner.approve(workflow, "read")
    assert runner.results(workflow).tasks["read"] == ("succeeded", {"v": "good\n"})


def test_each_item_verifies_only_its_own_input(here: Directory) -> None:
    train = TRAIN | {"foreach": [1, 10], "artifacts": {"model": {"path": "m${{ item }}"}}}
    read = {"foreach": MODEL, "run": 'cat "${{ item }}"; touch "${{ item }}.read"'}
    workflow = here.pause_at("read", train=train, read=read)
    (here.path / "m1").unlink()
    assert f"{here.path}/m1 no longer exists" in here.resume(workflow, "read").causes["read"]
    assert [path.name for path in here.path.glob("*.read")] == ["m10.read"]


@pytest.mark.parametrize("use", ["writes", "reads"])
def test_second_run_cannot_write_a_path_that_is_in_use(here: Directory, runner: Runner, use: str) -> None:
    os.mkfifo(here.path / "go")
    tasks, name = {"train": TRAIN, "read": READ}, "train" if use == "writes" else "read"
    workflow = here.submit(**tasks | {name: tasks[name] | {"run": f"cat go; {tasks[name]['run']}"}})
    with (here.path / "go").open("w"):
        second = here.run("junk", **tasks)
    assert f"/{name}[0] is running and {use} the artifact at {here.model}; " in second.causes["train"]
    assert runner.results(workflow).tasks["read"] == ("succeeded", {"v": "good"})


def test_items_that_write_one_path_in_turn_fail_their_task(here: Directory) -> None:
    train = TRAIN | {"matrix": {"lr": [1, 2], "seed": [0]}, "max_parallel": 1}
    results = here.run(train=train | {"artifacts": {"model": {"path": "m${{ matrix.seed }}"}}})
    assert results.causes["train"].startswith(f"train[0] and train[1] both wrote the artifact {here.path}/m0; ")


def test_artifact_is_verified_at_the_cache_hit_and_not_at_submission(here: Directory) -> None:
    train = TRAIN | {"cache": True}
    assert [here.run(train=train).reused_count for _ in range(2)] == [0, 1]
    workflow = here.pause_at("train", train=train, read=READ)
    here.model.write_text("junk\n")
    results = here.resume(workflow, "train")
    assert (results.reused_count, results.tasks["read"][1]) == (0, {"v": "good"})


def test_redirected_symlink_is_a_cache_miss(here: Directory) -> None:
    script = 'f="${{ params.data }}.ckpt"; [ -e "$f" ] || echo "${{ params.data }}" > "$f"; ln -sfn "$f" model.bin'
    values = [
        here.run(data, train=TRAIN | {"run": script, "cache": True}, read=READ).tasks["read"][1] for data in "aba"
    ]
    assert values == [{"v": data} for data in "aba"]


def test_substituted_values_are_not_expanded_again(here: Directory) -> None:
    items = ["US$total", "a$HOME", "HOME", "$FFD_EXPR_0 ${TEXT}"]
    task = {
        "foreach": items,
        "env": {"TEXT": "$TEXT${{ item }}"},
        "run": 'echo "${{ item }}|$TEXT" > "$FFD_ARTIFACT_m"',
        "artifacts": {"m": {"path": "$PWD/$${{ item }}"}},
    }
    assert here.run(train=task).state == "succeeded"
    assert [(here.path / f"${item}").read_text() for item in items] == [f"{item}|{item}\n" for item in items]


def test_artifact_path_cannot_name_a_secret(here: Directory) -> None:
    results = here.run(train=TRAIN | {"secrets": {"KEY": "api"}, "artifacts": {"model": {"path": "m-$KEY"}}})
    assert results.causes["train"].startswith("artifact model: the path must not contain the secret $KEY")


def test_gang_of_one_gets_the_gang_variables(here: Directory) -> None:
    script = 'echo "v=${NNODES-}/${NPROC_PER_NODE-}/${MASTER_ADDR-}/$FFD_GPU_COUNT" >> "$FFD_OUTPUT"'
    plain = {"run": script, "outputs": {"v": "string"}}
    tasks = here.run(plain=plain, gang=plain | {"gang": 1, "resources": {"gpus": 2}}).tasks
    assert (tasks["plain"][1], tasks["gang"][1]) == ({"v": "///0"}, {"v": "1/2/127.0.0.1/2"})


def test_relative_checkpoint_path_survives_a_retry_without_a_submit_directory(here: Directory) -> None:
    script = '[ -e out/ckpt/state ] || { mkdir -p "$FFD_CHECKPOINT_DIR"; touch "$FFD_CHECKPOINT_DIR/state"; exit 1; }'
    task = {"run": script, "checkpoint": {"path": "out/ckpt"}, "workdir": "sub", "retry": {"max": 1, "backoff": "1ms"}}
    assert here.run(is_remote=True, train=task).state == "succeeded"


@pytest.mark.parametrize(
    ("action", "state"),
    [(f'rm "{MODEL}"', "succeeded"), (f'echo new > "{MODEL}"', "succeeded"), ("echo junk > m*.bin", "failed")],
)
def test_cleanup_runs_unless_an_unknown_writer_changed_the_artifact(here: Directory, action: str, state: str) -> None:
    tasks = {"train": TRAIN, "publish": {"run": action, "needs": ["train"]}}
    cleanup = {"clean": {"run": f'rm -f "{MODEL}"'}}
    document = json.dumps({"name": "w", "params": {"data": "good"}, "tasks": tasks, "finally": cleanup})
    submission = Submission(source=document.encode(), base_dir=str(here.path))
    workflow = here.runner.portal.call(here.runner.client.submit_one, submission).workflow
    assert here.runner.results(str(workflow)).state == state
    assert here.model.exists() == (state == "failed")


@pytest.mark.parametrize(("first", "second"), [("out", "out/m.bin"), ("out/m.bin", "out")])
def test_second_run_cannot_write_inside_or_around_a_path_in_use(here: Directory, first: str, second: str) -> None:
    os.mkfifo(here.path / "go")
    script = 'mkdir -p out; echo "${{ params.data }}" > out/m.bin'
    workflow = here.submit(train={"run": f"{script}; cat go", "artifacts": {"model": {"path": first}}})
    with (here.path / "go").open("w"):
        refused = here.run("junk", train={"run": script, "artifacts": {"model": {"path": second}}})
        neighbor = here.run(train=TRAIN | {"artifacts": {"model": {"path": f"{first}2"}}})
    assert f"writes an artifact that overlaps {here.path / second}; " in refused.causes["train"]
    assert [neighbor.state, here.runner.results(workflow).state] == ["succeeded"] * 2
    assert (here.path / "out/m.bin").read_text() == "good\n"


def test_tasks_of_one_workflow_can_fill_a_directory_together(here: Directory) -> None:
    os.mkfifo(here.path / "go")
    (here.path / "out").mkdir()
    parts = TRAIN | {"foreach": ["a", "b"], "artifacts": {"model": {"path": "out/${{ item }}"}}}
    whole = {"run": "cat go", "artifacts": {"all": {"path": "out"}}}
    assert here.run(whole=whole, parts=parts, done={"needs": ["parts"], "run": ": > go"}).state == "succeeded"


@pytest.mark.parametrize("form", ["relative", "absolute", "env", "behind a gate"])
def test_literal_path_of_a_dependency_is_verified(here: Directory, runner: Runner, form: str) -> None:
    read = {
        "absolute": {"command": ["cat", str(here.model)]},
        "env": {"run": 'cat "$M"', "env": {"M": "./model.bin"}},
    }.get(form, {"run": "cat model.bin"})
    gate = "gate" if form == "behind a gate" else "read"
    tasks = {"gate": {"run": "true", "needs": ["train"]}, "read": read | {"needs": ["train", "gate"]}}
    workflow = here.pause_at(gate, train=TRAIN, **tasks)
    here.model.write_text("evil\n")
    assert f"{here.model} has changed" in here.resume(workflow, gate).causes["read"]
    runner.portal.call(runner.client.retry, workflow)
    runner.approve(workflow, gate)
    assert (runner.results(workflow).state, here.model.read_text()) == ("succeeded", "good\n")


APPEND = {"needs": ["train"], "run": "echo more >> model.bin"}


@pytest.mark.parametrize(
    "tasks",
    [
        {"edit": APPEND, "read": {"needs": ["train", "edit"], "run": "cat model.bin"}},
        {"one": APPEND, "other": APPEND},
        {"edit": APPEND | {"foreach": [1, 2], "max_parallel": 1}},
        {
            "edit": APPEND
            | {"run": "echo >> model.bin; [ $(wc -l < model.bin) = 3 ]", "retry": {"max": 1, "backoff": "1ms"}}
        },
    ],
    ids=["in between", "siblings", "items", "retry"],
)
def test_workflow_can_change_its_own_artifact_by_a_literal_path(here: Directory, tasks: dict[str, Any]) -> None:
    assert here.run(train=TRAIN, **tasks).state == "succeeded"


def test_later_task_can_edit_an_earlier_tasks_file_in_every_run(here: Directory) -> None:
    write = {"files": {"conf": "lr 1"}, "run": "true"}
    edit = {"needs": ["write"], "run": 'printf 0 >> conf; echo "v=$(cat conf)" >> "$FFD_OUTPUT"'}
    for _ in range(2):
        assert here.run(write=write, edit=READ | edit).tasks["edit"] == ("succeeded", {"v": "lr 10"})
    assert here.run(unrelated={"run": "sleep 0.02"}).state == "succeeded"  # file timestamps are coarse
    (here.path / "conf").write_text("mine")
    assert "already exists with different content" in here.run(write=write).causes["write"]
    assert (here.path / "conf").read_text() == "mine"
