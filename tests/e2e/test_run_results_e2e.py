"""Read a real run's results and the copies of its sub-workflow, from Python and with the CLI."""

import json
import os
import pickle
import runpy
from pathlib import Path

import anyio
import pytest
from support.e2e.staging import WAIT_S, daemon, submit_directory
from support.forked_cli import run_ffd

import ffd
import ffd.aio
from ffd.errors import Refusal

__all__ = ["daemon", "submit_directory"]  # fixtures

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.safety]

FLOW = """
import pathlib, ffd
@ffd.task(cache=True)
def fit(k: int) -> ffd.Pickled[set]: return {k}
@ffd.task(cache=True)
def score(model: ffd.Pickled[set]) -> float: return abs(min(model) - 2) + 0.5
@ffd.task(cache=True)
def plot() -> ffd.File:
    pathlib.Path("plot.txt").write_text("curve")
    return ffd.File("plot.txt")
@ffd.workflow
def trial(k: int):
    model = fit.step(k)
    return {"loss": score.step(model).result, "model": model}
def steps():
    return trial.map(k=[1, 2]), plot.step(), score.options(when=False).step(fit.step(9))
@ffd.workflow(name="search")
def without_results(): steps()
@ffd.workflow(name="search")
def main():
    trials, picture, skipped = steps()
    return {
        "val/RMSE": trials.loss.min(),
        "model": trials.model[trials.loss.argmin()],
        "models": trials.model,
        "pair": (trials.model[0], 3),
        "plot": picture,
        "skipped": skipped,
        "unsupported": object(),
    }
"""
NAMES = """
import typing, ffd
class Made(typing.TypedDict):
    rows: int
    rows_filename: str
    table: ffd.File
@ffd.task(typed=True)
def make() -> Made: ...
@ffd.workflow
def main(): return make.step()
"""
UNSTORED = """
name: files
tasks:
  trial:
    foreach: [a, b]
    with: {text: "${{ item }}"}
    use:
      params: {text: ""}
      tasks:
        write:
          run: printf %s ${{ params.text }} | tee "$FFD_ARTIFACT_note"
          artifacts: {note: {path: $FFD_RUN_DIR/note}}
outputs:
  last: ${{ tasks.trial.artifacts.note[1] }}
  notes: ${{ tasks.trial.artifacts.note }}
  count: ${{ size(tasks.trial.succeeded.index) }}
  typo: ${{ tasks.trial.outputs.nope }}
"""


@pytest.mark.full
def test_a_python_workflow_returns_values_files_and_pickles(daemon, tmp_path, monkeypatch, capsys):
    (tmp_path / "flow.py").write_text(FLOW)
    flow = runpy.run_path(str(tmp_path / "flow.py"))
    client = ffd.connect(daemon.address)
    with pytest.raises(KeyError, match="return it from the workflow function"):
        client.submit(flow["without_results"]).wait(WAIT_S, check=True).results["model"]

    with monkeypatch.context() as patch:
        patch.delattr(pickle, "load")
        run = client.submit(flow["main"]).wait(WAIT_S, check=True)
        results = run.results
        rows = run["trial"].items()
    assert "will lack the result `unsupported`: it is not a JSON value" in capsys.readouterr().err
    assert "the cached result" in run["trial_1__score"].why()  # Results are not part of any cache key.
    assert list(results) == ["val/RMSE", "model", "models", "pair", "plot"]
    assert results["val/RMSE"] == 0.5
    assert "it is not a JSON value" in results.missing["unsupported"]
    with pytest.raises(KeyError, match="score was skipped"):
        results["skipped"]

    assert [run.load(name) for name in ("model", "models", "pair")] == [{2}, [{1}, {2}], [{1}, 3]]
    assert run.download("plot", "saved.txt").read_text() == "curve"
    with pytest.raises(Refusal, match=r"not an ffd\.Pickled value"):
        run.load("plot")
    with pytest.raises(Refusal, match="not a single file") as refused:
        run.download("models")
    assert 'download("models[0]")' in refused.value.hint
    assert run.download("models[1]", "second").read_bytes() == run.download("model", "best").read_bytes()
    assert run.load("pair[0]") == {1}
    with pytest.raises(KeyError, match="models has no element 2"):
        run.download("models[2]")

    assert [(row["k"], row["state"], row["loss"]) for row in rows] == [(1, "succeeded", 1.5), (2, "succeeded", 0.5)]
    assert run["trial"][1].download("model", "item").read_bytes() == run.download("model").read_bytes()

    async def read_with_asyncio():
        same = await ffd.aio.connect(daemon.address).run(run.handle)
        return await same.results(), await same.load("model"), (await same.download("plot")).read_text()

    assert anyio.run(read_with_asyncio) == (results, {2}, "curve")


def test_only_the_name_of_a_file_is_left_out_of_the_results(tmp_path):
    (tmp_path / "names.py").write_text(NAMES)
    text, _ = runpy.run_path(str(tmp_path / "names.py"))["main"].source_text()
    assert set(json.loads(text)["outputs"]) == {"rows", "rows_filename", "table"}


def test_the_cli_prints_results_and_downloads_files_that_are_not_stored(daemon, tmp_path):
    (tmp_path / "files.yaml").write_text(UNSTORED)
    env = {"PATH": os.defpath, "HOME": str(tmp_path), "FFD_ADDRESS": daemon.address}

    def cli(command):
        done = run_ffd(*command.split(), env=env, cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        return done

    done = cli("run files.yaml")
    for text in (done.stdout + done.stderr, cli("describe files").stdout):
        assert "\n  count = 2\n  typo is missing: task `trial` declares no output `nope`\n" in text
    page = json.loads(cli("get files -o json").stdout)
    assert (page["results"]["count"], list(page["missing_results"])) == (2, ["typo"])
    assert "count: ${{ size(tasks.trial.succeeded.index) }}" in cli("describe files --document").stdout

    assert cli("items files --sort item --desc -o name").stdout.split() == ["files.1/trial[1]", "files.1/trial[0]"]
    assert cli("artifact ls files/trial -o name").stdout == "files.1/trial[0] note\nfiles.1/trial[1] note\n"
    assert cli("artifact ls files -o name").stdout == "files.1/trial_0__write note\nfiles.1/trial_1__write note\n"
    assert Path(cli("artifact get files/trial[0] note").stdout.strip()).read_text() == "a"
    assert Path(cli("artifact get files last").stdout.strip()).read_text() == "b"
    assert "'notes[0]'" in run_ffd("artifact", "get", "files", "notes", env=env, cwd=tmp_path).stderr
    assert Path(cli("artifact get files notes[0]").stdout.strip()).read_text() == "a"
    assert "trial_1__write" in cli("logs files/trial[1]").stderr

    run = ffd.connect(daemon.address).run("files")
    assert run.download("last", "again").read_text() == "b"
    assert run["trial"][1].logs().strip() == "b"
