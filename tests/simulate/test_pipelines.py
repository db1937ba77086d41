"""Test forecasts of workflows whose tasks depend on what earlier tasks produce."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.differential import python_forms

from ffd.cli import main

GPU = {"run": "true", "resources": {"gpus": 1}}  # It runs for the assumed hour.
PLAN = {"run": "true", "outputs": {"n": "int", "f": "float", "ok": "bool", "s": "string", "j": "json"}}


@pytest.fixture
def forecast(tmp_path, monkeypatch):
    """Return a function that simulates workflows. In their text, `@` stands for the outputs of the task `plan`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    def simulate(*documents, options=""):
        for index, document in enumerate(documents):
            Path(f"w{index}.json").write_text(json.dumps({"name": "w", **document}).replace("@", "tasks.plan.outputs."))
            options += f" --submit w{index}.json"
        result = CliRunner().invoke(main.main, f"simulate --nodes 1x8:H100 --check 1 -o json {options}")
        assert result.exit_code == 0, result.output
        return json.loads(result.stdout)

    return simulate


def gpu_hours(result):
    assert not [note for note in result["notes"] if " fails " in note]
    return round(result["total"]["used_hours"], 3)


@pytest.mark.parametrize(
    "fields",
    [
        {"run": "echo ${{ 8 / @n }} ${{ @f }} ${{ @ok }} ${{ int(@s) }} ${{ @j }}"},
        {"run": "echo ${{ @j.a['b c'][2].d + '!' }} ${{ max(@j.e) * 2.0 }}"},
        {"when": "@f < 0.5 && @f > 0.0 && @n > 100"},
        {"when": "!@ok && @s == 'go'"},
        {"when": "@j.scores.exists(x, x.loss > params.limit)"},
        {"when": "'a' in @j"},
        {"foreach": "range(@n)"},
        {"foreach": "@j", "run": "echo ${{ item.name + '-v2' }}", "resources": {"gpus": "${{ item.gpus }}"}},
        {"foreach": "@j.filter(x, x.kind == 'big')", "run": "echo ${{ item.path }}"},
        {"foreach": "@j", "inputs": {"a": "${{ item.uri }}", "b": "${{ @s }}"}},
        {"resources": {"gpus": "${{ @n }}"}},
    ],
    ids=str,
)
def test_a_task_that_reads_outputs_holds_its_gpus(forecast, fields):
    result = forecast({"params": {"limit": 7.5}, "tasks": {"plan": PLAN, "t": GPU | fields}})
    assert gpu_hours(result) == 1
    assert any("made up" in note for note in result["notes"])
    assert any("depend on guesses" in note for note in result["notes"]) == (fields.keys() != {"run"})


def test_the_largest_exclusive_branch_runs_and_the_other_is_named(forecast):
    large = GPU | {"when": "@n > 10", "gang": 4}
    result = forecast({"tasks": {"plan": PLAN, "small": GPU | {"when": "@n <= 10"}, "large": large}})
    assert gpu_hours(result) == 4
    assert result["notes"][-2].endswith("w/plan.n = 11") and result["notes"][-1].endswith("w/small")


@pytest.mark.parametrize("values", ["@j", [{"lr": 0.1, "model": {"size": 1}}]])
def test_values_pass_into_and_out_of_sub_workflows(forecast, values):
    fit = GPU | {"run": "echo ${{ params.model.size }}", "outputs": {"report": "json"}}
    params = {"lr": {"type": "float", "max": 0.5, "required": True}, "model": {"type": "json", "required": True}}
    outputs = {"scores": "${{ tasks.fit.outputs.report.scores }}"}
    Path("trial.json").write_text(json.dumps({"params": params, "tasks": {"fit": fit}, "outputs": outputs}))
    trial = {"use": "./trial.json", "foreach": values, "with": {"lr": "${{ item.lr }}", "model": "${{ item.model }}"}}
    final = GPU | {"when": "tasks.trial.outputs.scores[0].loss < 0.2"}
    assert gpu_hours(forecast({"tasks": {"plan": PLAN, "trial": trial, "final": final}})) == 2


def test_equal_guesses_cause_no_cache_hits(forecast):
    cached = GPU | {"run": "echo ${{ @n }}", "cache": {"version": "1"}}
    runs = [{"tasks": {"plan": PLAN | {"timeout": timeout}, "t": cached}} for timeout in ("1h", "1h", "5h")]
    assert gpu_hours(forecast(*runs)) == 3


@pytest.mark.parametrize(("interval", "minutes"), [("20m", [20, 40, 60]), ("2h", [60])])
def test_each_checkpoint_gets_a_reader(forecast, interval, minutes):
    tasks = {
        "train": GPU | {"checkpoint": {"each": "step-*/done"}},
        "eval": GPU | {"foreach": "tasks.train.checkpoints", "outputs": {"score": "float"}},
        "export": {"run": "echo ${{ tasks.eval.succeeded.item[argmax(tasks.eval.succeeded.outputs.score)].path }}"},
    }
    result = forecast({"tasks": tasks}, options=f"--checkpoint-every {interval}")
    assert gpu_hours(result) == 1 + len(minutes)
    assert [round(start["in_s"] / 60) for start in result["starts"]] == [0, *minutes, 120]
    assert not any(start["waited_s"] for start in result["starts"])
    assert (result["total"]["gangs"], result["total"]["waiting"]) == (2 + len(minutes), 0)


def test_after_is_followed_and_failures_are_explained(forecast):
    result = forecast(
        {"name": "a", "after": "old.3", "tasks": {"t": GPU}},
        {"name": "b", "after": "a", "tasks": {"plan": PLAN, "t": GPU | {"when": "1 / (@n - @n) > 0"}}},
        {"name": "c", "after": "b", "tasks": {"t": GPU}},
        {"name": "d", "timeout": "5m", "tasks": {"t": GPU}},
    )
    assert {start["name"]: start["in_s"] for start in result["starts"]} == {"a.1/t": 0, "d.1/t": 0, "b.1/plan": 3_600}
    for text in ("old.3, which is not running", "b.1/t fails", "by zero", "succeed: c.1", "d.1 fails"):
        assert text in "\n".join(result["notes"])


def test_python_workflows_pass_files_lists_and_records(forecast):
    Path("forms.py").write_text(python_forms.FLOW.replace("OPTIONS", "{}"))
    result = forecast(options="--submit forms.py:flow -p n=2")
    assert gpu_hours(result) == 0 and "flow.1/report" in [start["name"] for start in result["starts"]]

    source = "import ffd\n@ffd.task(resources={'gpus': 2})\ndef fit(data: ffd.File): ...\n"
    Path("local.py").write_text(f"{source}@ffd.workflow\ndef flow(data: ffd.File): fit.step(data)\n")
    assert gpu_hours(forecast(options="--submit local.py:flow -p data=forms.py")) == 2
