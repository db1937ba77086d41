"""Run programs that were right with version 0.6.0 beside those that rely on what 0.7.0 changed."""

import json
import subprocess
import sys
from contextlib import chdir

import pytest
from support.cli.workstation import workstation
from support.e2e.releases import install, unpack_release

from ffd.cli.running.submit import submit
from ffd.compiler import Given
from ffd.compiler.source import compile_source

PETS = """
import ffd, os
@ffd.task
def train(classes: dict) -> int: return list(classes).index("cat")
@ffd.task
def predict(index: int, classes: dict) -> str:
    assert os.environ["FFD_ATTEMPT"] != "1"
    print("predicted", index, list(classes)[index])
    return list(classes)[index]
@ffd.workflow
def pets(config: dict = {"classes": {"dog": 1.0, "cat": 2.0}}):
    return predict.step(train.step(config["classes"]), config["classes"])
"""


@pytest.mark.full
@pytest.mark.process
@pytest.mark.parametrize(("version", "index"), [("0.6.0", 0), ("0.7.0", 1)])
def test_a_python_run_keeps_its_idempotency_key_and_its_order_of_keys(home, version, index):
    with chdir(home):
        install(unpack_release(version, home / "release"))
    with workstation(home) as machine:
        source = machine.work / "pets.py"
        source.write_text(PETS)
        request = ("submit", "pets.py", "--idempotency-key", "k")
        env = machine.env | {"PYTHONPATH": str(home / "site"), "PYTHONDONTWRITEBYTECODE": ""}
        for words, code in ((("daemon", "start"), 0), ((*request, "--wait"), 1), (("daemon", "stop"), 0)):
            assert subprocess.run([sys.executable, "-m", "ffd.cli.main", *words], env=env).returncode == code

        machine.ffd("daemon", "start")
        assert machine.ffd(*request).stdout == "pets.1\n"
        machine.ffd(*request, "-p", 'config={"classes": {"cat": 1.0}}', code=7)
        source.write_text(f"{PETS}# edited\n")
        assert "differs in the code snapshot" in machine.ffd(*request, code=7).stderr
        source.write_text(PETS)

        machine.ffd("retry", "pets.1", "--with", "pets.py", "--wait")
        assert f"predicted {index} cat" in machine.ffd("logs", "pets.1/predict").stdout
        assert machine.ffd(*request).stdout == "pets.1\n"

        machine.ffd("run", "pets.py", code=1)
        machine.ffd("retry", "pets.2", "--with", "pets.py", "--wait")
        assert "predicted 1 cat" in machine.ffd("logs", "pets.2/predict").stdout


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("store", [False, True])
def test_an_earlier_runs_results_cause_a_doubt_but_its_logs_do_not(home, store):
    def task(path, files):
        script = f"mkdir -p {path}/wandb; cd {path}; echo $FFD_RUN | tee model.pt {files}"
        return {"run": script, "artifacts": {"out": {"path": path, "store": store}}}

    logs = "events.out.tfevents.$FFD_RUN $FFD_RUN.log wandb/$FFD_RUN"
    tasks = {"quiet": task("out", logs), "mixed": task("cache/shards", f"{logs} x-$FFD_RUN.logits")}
    with workstation(home) as machine:
        (machine.work / "w.json").write_text(json.dumps({"tasks": tasks}))
        machine.ffd("run", "w.json")
        machine.ffd("run", "w.json")
        [doubt] = machine.json("get", "w.2")["doubts"]
        assert doubt["task"] == "mixed" and "/cache/shards/x-w.1.logits;" in doubt["text"]


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("store", [False, True])
def test_results_with_the_names_of_logs_or_caches_cause_a_doubt(home, store):
    tasks = {
        name: {"run": f"mkdir -p {name}/cache; date >{name}/{file}", "artifacts": {"a": {"path": name, "store": store}}}
        for name, file in {"hyp": "$FFD_RUN.out", "data": "cache/$FFD_RUN.npy"}.items()
    }
    with workstation(home) as machine:
        (machine.work / "w.json").write_text(json.dumps({"tasks": tasks}))
        machine.ffd("run", "w.json")
        machine.ffd("run", "w.json")
        assert {doubt["task"] for doubt in machine.json("get", "w.2")["doubts"]} == set(tasks)


@pytest.mark.parametrize(
    ("values", "awaited"),
    [(["", "a"], "a"), (["a", ""], ""), (["a", "", "b", "c"], "b,c"), (["", ""], ""), (["a", "b"], "a,b")],
)
def test_an_empty_after_discards_the_earlier_values(values, awaited):
    words = [word for value in values for word in ("--after", value)]
    assert submit.make_context("submit", [*words, "w.yaml"]).params["after"] == awaited


@pytest.mark.parametrize("filename", ["w.json", "w.yaml"])
@pytest.mark.parametrize("labels", [{}, {"ffd-python": "true"}])
def test_an_update_is_compiled_as_its_run_was(filename, labels):
    data = json.dumps({"labels": labels, "tasks": {"t": {"run": "true"}}}).encode()
    specs = [compile_source(data, filename, given=Given(is_python=each)).spec for each in (None, False, True)]
    assert [spec.is_python for spec in specs] == [bool(labels), False, True]
