"""Test on a real daemon that a program with `metrics` gets the curves and outputs that it would get with the SDK."""

import shutil
from pathlib import Path
from typing import Any

import pytest
from support.differential.project_directory import Directory
from support.differential.workflow_runner import Runner
from support.scripts import PYTHON

pytestmark = pytest.mark.slow

REGEX = r"step (?P<step>\d+) loss (?P<loss>\S+)(?: accuracy (?P<accuracy>\S+))?"
WRITE = f"{PYTHON} -I -S event_writer.py"


@pytest.fixture
def here(runner: Runner, tmp_path: Path) -> Directory:
    shutil.copy(Path(__file__).parents[1] / "support" / "curves" / "event_writer.py", tmp_path)
    return Directory(runner, tmp_path)


def logging(script: str, **fields: Any) -> dict[str, Any]:
    return {"run": script, "metrics": {"regex": REGEX}, "outputs": {"loss": "float"}, **fields}


def curves(here: Directory, workflow: str, task: str) -> dict[tuple[int, str], list[tuple[int, float]]]:
    page = here.runner.portal.call(lambda: here.runner.client.series(workflow, task=task))
    return {(each.item, each.name): list(zip(each.steps, each.values, strict=True)) for each in page.series}


def test_the_best_trial_is_picked_by_its_last_loss_after_a_resume(here: Directory) -> None:
    script = f"""
        [ $FFD_ATTEMPT$FFD_ITEM != 11 ] ||
            {{ {WRITE} runs/1/version_0 Val/loss:1:5 Val/loss:2:4 Val/loss:3:0; exit 1; }}
        {WRITE} runs/$FFD_ITEM/version_1 Val/loss:2:3 Val/loss:3:${{{{ item }}}}
    """
    train = {"run": script, "foreach": [0.25, 0.5], "retry": {"max": 1, "backoff": "1ms"}}
    train |= {"metrics": {"tensorboard": "runs/$FFD_ITEM"}, "outputs": {"val_loss": "float", "val_loss_max": "float"}}
    pick = {
        "run": 'echo "best=${{ argmin(tasks.train.outputs.val_loss) }}" > "$FFD_OUTPUT"',
        "outputs": {"best": "int"},
    }
    results = here.runner.results(workflow := here.submit(train=train, pick=pick))
    assert results.tasks == {
        "train": ("succeeded", {"val_loss": [0.25, 0.5], "val_loss_max": [3, 5]}),
        "pick": ("succeeded", {"best": 0}),
    }
    assert curves(here, workflow, "train") == {
        (0, "Val/loss"): [(2, 3), (3, 0.25)],
        (1, "Val/loss"): [(1, 5), (2, 3), (3, 0.5)],
    }


def test_the_programs_own_outputs_and_the_lowest_rank_take_precedence(here: Directory) -> None:
    outputs = {"loss": "float", "accuracy": "float", "absent": "int"}
    sdk = f"{PYTHON} -c 'import ffd; ffd.set_output(\"loss\", 7)'"
    gang = """
        [ $FFD_RANK = 0 ] || printf "step 1 loss $FFD_RANK accuracy 1" >&2
        [ $FFD_RANK != 0 ] || echo '{"accuracy": 0.5}' > "$FFD_OUTPUT"
    """
    workflow = here.submit(
        gang=logging(gang, gang=3, outputs=outputs),
        sdk=logging(f"{sdk}; echo step 1 loss 1 accuracy nan", outputs=outputs),
    )
    results = here.runner.results(workflow)
    assert results.tasks == {"gang": ("succeeded", {"loss": 1, "accuracy": 0.5}), "sdk": ("succeeded", {"loss": 7})}
    assert curves(here, workflow, "gang") == {(-1, "loss"): [(1, 1)], (-1, "accuracy"): [(1, 1)]}
    warnings = {page.name: page.warning for page in here.runner.portal.call(here.runner.client.tasks, workflow)}
    assert warnings["gang"] == "output absent is declared, but was not set"
    assert "output accuracy was discarded: JSON does not support NaN" in warnings["sdk"]


def test_a_changed_pattern_is_not_answered_from_the_cache(here: Directory) -> None:
    task = logging("echo step 1 loss 2", cache=True)
    runs = [here.run(t=task), here.run(t=task), here.run(t=task | {"metrics": {"regex": r"(?P<loss>\d) loss"}})]
    assert [(run.tasks["t"][1]["loss"], run.reused_count) for run in runs] == [(2, 0), (2, 1), (1, 0)]
