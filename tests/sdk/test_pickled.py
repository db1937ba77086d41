"""Test that `ffd.Pickled` values arrive as in plain calls, and that only their receivers load them."""

import importlib.util
import json
import os
import pickle
import subprocess
import sys
from fractions import Fraction
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from support.forked_cli import run_ffd
from support.servers.python39 import python39

from ffd.compiler.source import compile_source
from ffd.core.limits import Limits
from ffd.core.workflow.outputs import read_outputs
from ffd.host.sdk_files import sdk_files
from ffd.sdk._authoring.placeholders import AuthoringError
from ffd.sdk.call import publish
from ffd.testing.builders import task

TASKS = """
from __future__ import annotations
import os, ffd
from fractions import Fraction
from typing import Any, TypedDict
task = ffd.task(typed=TYPED)
class Fit(TypedDict):
    loss: float
    model: ffd.Pickled[Fraction]
VALUE = None
@task
def make(n: int = 0) -> ffd.Pickled["not_installed.Frame"]: return VALUE
@task
def fit() -> Fit: return VALUE
@task
def numbers() -> list: return [1]
@task
def one(x: ffd.Pickled[Any] | None = None) -> None: SEEN.append(x)
@task
def many(x: list[ffd.Pickled[Any]]) -> None: SEEN.append(x)
@task
def plain(x: list) -> None: pass
@task
def upload(x: ffd.File) -> None: pass
@task
def parts() -> dict[str, ffd.Pickled[Any]]: return {}
@task
def unknown() -> Fraction: return Fraction()
SEEN = []
@ffd.workflow
def child(x: ffd.Pickled[Any]):
    one.step(x)
    return make.step()
@ffd.workflow
def either(n: int):
    make.step(), fit.step()
    return "${{ params.n > 0 ? tasks.make.artifacts.result.uri : tasks.fit.artifacts.model.uri }}"
"""


@pytest.fixture(params=[False, True], ids=["untyped", "typed"])
def source(request):
    return TASKS.replace("TYPED", str(request.param))


@pytest.fixture
def load(source, tmp_path, monkeypatch, small_heap):
    def load(body):
        (tmp_path / "flow.py").write_text(f"{source}@ffd.workflow\ndef w(): {body}")
        spec = importlib.util.spec_from_file_location("flow", tmp_path / "flow.py")
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, "flow", module)
        spec.loader.exec_module(module)
        return module

    return load


@pytest.fixture
def call(load, tmp_path, monkeypatch):
    """Return a function that calls a task as its process would. Each artifact is written to the input of `one`."""
    flow = load("one.step(make.step()); fit.step()")
    tasks = flow.w.document()["tasks"]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FFD_ARTIFACT_result", "ffd-inputs/x")
    monkeypatch.setenv("FFD_ARTIFACT_model", "ffd-inputs/x")

    def call(name, value=None):
        flow.VALUE = value
        method = getattr(getattr(flow, name), tasks[name]["call"].rpartition(".")[2])
        outputs = method(**tasks[name].get("with", {}))
        return flow.SEEN.pop() if flow.SEEN else outputs

    return call


LEAVES = st.none() | st.fractions() | st.binary() | st.text() | st.sets(st.integers()) | st.just(b"x" * 100_000)
KEYS = st.sampled_from(["result", "model", 1])
VALUES = st.recursive(LEAVES, lambda inner: st.lists(inner) | st.dictionaries(KEYS, inner), max_leaves=5)


@settings(max_examples=30, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(value=VALUES)
def test_any_value_arrives_unchanged_in_an_ordinary_pickle(call, value):
    assert call("make", value) == {}
    assert call("one") == value
    assert call("fit", {"loss": 0.5, "model": [value]}) == {"loss": 0.5}
    assert call("one") == pickle.loads(Path("ffd-inputs/x").read_bytes()) == [value]  # noqa: S301


def test_a_value_that_cannot_be_stored_fails_its_producer(call):
    with pytest.raises(SystemExit, match=r"cannot pickle the output `result` of make: .*lambda"):
        call("make", lambda: 1)
    with pytest.raises(SystemExit, match="fit must return a dict with the key `model`"):
        call("fit", {"loss": 0.5})


def test_a_failed_load_names_the_argument_and_the_producer(call, monkeypatch):
    call("fit", {"loss": 0.5, "model": Fraction(1, 3)})
    monkeypatch.setitem(sys.modules, "fractions", None)
    with pytest.raises(SystemExit, match="the argument `x` of one from the output `model` of fit: ModuleNotFound"):
        call("one")


def test_only_the_first_process_of_a_launcher_writes(call, monkeypatch):
    call("make", "first")
    monkeypatch.setenv("LOCAL_RANK", "1")
    assert call("make", "second") == call("fit", None) == {}
    assert call("one") == "first"


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("one.step(make.step().result[0])", "is pickled"),
        ("one.options(when=make.step().result == 1).step()", "is pickled"),
        ("one.options(when=fit.step().loss < make.step()).step()", "is pickled"),
        ("one.step(make.map(n=[1]).result[0].size())", "is pickled"),
        ("one.step(make.map(n=[1]).result.min())", "is pickled"),
        ("one.step(child.step(make.step()).result[0])", "is pickled"),
        ("one.map(x=make.step())", "is pickled.*return list"),
        ("child.map(x=make.step())", "is pickled.*return list"),
        ("one.step(numbers.step())", "not a pickled result"),
        ("one.step(Fraction(1))", "not a pickled result"),
        ("one.map(x=numbers.step())", "not a pickled result"),
        ("one.map(x=['a'])", "not a pickled result"),
        ("many.step([make.step(), 1])", "not a pickled result"),
        ("child.step(numbers.step())", "not a pickled result"),
        ("one.step(make.map(n=[1]))", r"list\[ffd.Pickled"),
        ("one.step(child.map(x=[make.step()]))", r"list\[ffd.Pickled"),
        ("many.step(make.step())", "one pickled result"),
        ("plain.step(make.step())", "annotate it as ffd.Pickled"),
        ("parts.step()", "wrap the whole value"),
        ("unknown.step()", "ffd.Pickled"),
        ("make.options(outputs={'result': 'json'}).step()", "remove `outputs`"),
    ],
)
def test_misuse_is_refused_at_submission(load, body, message):
    with pytest.raises(AuthoringError, match=message):
        load(body).w.document()


def test_the_submitter_cannot_supply_a_pickle(load):
    with pytest.raises(AuthoringError, match="only as a sub-workflow"):
        load("pass").child.source_text()


@pytest.mark.parametrize(
    "body",
    [
        "one.step(None); many.step([])",
        "upload.step(make.step())",
        "one.map(x=either.map(n=[0, 1]))",
        "child.map(x=either.map(n=[0, 1]))",
        "many.step(make.map(n=[1]).result + [fit.step().model])",
        "one.step(ffd.step('s', run='x', artifacts={'m': {'path': 'm', 'store': True}}).m)",
        "ffd.step('g', roles={'a': make.role(), 'b': one.role(fit.step().model)})",
        "ffd.step('c', use=child.document(), with_={'x': make.step()})",
    ],
)
def test_other_uses_compile_without_a_warning(load, capsys, body):
    assert compile_source(json.dumps(load(body).w.document()).encode()).faults == ()
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("value", [Fraction(1), "x" * 2_000_000], ids=["unknown", "oversized"])
def test_the_sdk_suggests_it_for_a_result_that_it_discards(capsys, monkeypatch, value):
    monkeypatch.delenv("FFD_OUTPUT_NAMES", raising=False)
    publish(value, "flow:make")
    assert "ffd.Pickled[T]" in capsys.readouterr().err


def test_the_daemon_suggests_it_for_a_result_that_it_discards():
    _, problems = read_outputs(task("make"), [("result", "x" * 300_000)], {}, Limits())
    assert "ffd.Pickled[T]" in str(problems["result"])


@pytest.mark.full
@pytest.mark.server
def test_the_standalone_sdk_pickles_on_the_oldest_python(source, tmp_path):
    for name, content in sdk_files().items():
        (tmp_path / "sdk/ffd" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "sdk/ffd" / name).write_bytes(content)
    (tmp_path / "project").mkdir()
    (tmp_path / "project/flow.py").write_text(f"""{source}
@ffd.workflow
def w(): many.step(child.map(x=[fit.step().model]))
method = w.document()["tasks"]["fit"]["call"].rpartition(".")[2]
VALUE = dict(loss=1.0, model=Fraction(1, 3))
getattr(fit, method)()
getattr(one, method)(x="model")
assert SEEN == [Fraction(1, 3)]
""")
    env = {"PYTHONPATH": str(tmp_path / "sdk"), "FFD_ARTIFACT_model": "model"}
    done = subprocess.run([python39(), "project/flow.py"], cwd=tmp_path, env=env, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr


SEARCH = """
import os, ffd
from typing import TypedDict
class Data:
    def __init__(self): self.rows, self.rank = [i / 7 for i in range(100_000)], ffd.current().rank
    def __setstate__(self, state):
        with open(LOADS, "a") as file: print(os.environ.get("FFD_TASK"), file=file)
        vars(self).update(state)
class Fit(TypedDict):
    loss: int
    model: ffd.Pickled[set]
    report: ffd.File
@ffd.task(gang=2, cache=True)
async def load() -> ffd.Pickled[Data]:
    os.chdir("/")
    return ffd.Pickled(Data())
@ffd.task(typed=True)
def train(k: int, data: ffd.Pickled[Data]) -> Fit:
    assert (len(data.rows), data.rank) == (100_000, 0)
    return {"loss": -k, "model": {k}, "report": ffd.File(__file__)}
@ffd.task(typed=True)
def freeze(model: ffd.Pickled[set]) -> ffd.Pickled[tuple]: return tuple(model)
@ffd.task
def check(ks: list, frozen: list[ffd.Pickled[tuple]], best: ffd.Pickled[set], none: list[ffd.Pickled[set]]) -> None:
    assert (frozen, best, none) == ([(k,) for k in ks], {max(ks)}, [])
@ffd.workflow(defaults={"cache": True})
def trial(k: int, data: ffd.Pickled[Data]):
    fit = train.step(k, data)
    return {"loss": fit.loss, "model": fit.model}
@ffd.workflow
def convert(model: ffd.Pickled[set]): return freeze.step(model)
@ffd.workflow
def finish(ks: list, models: list[ffd.Pickled[set]], best: ffd.Pickled[set]):
    check.step(ks, freeze.map(model=convert.map(model=models)), best, [])
@ffd.workflow
def w(ks: list = [2, 1]):
    trials = trial.map(k=ks, fixed={"data": load.step()})
    finish.step(ks, trials.model, trials.model[trials.loss.argmin()])
"""


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.safety
def test_objects_pass_through_a_real_run_and_only_their_receivers_load_them(tmp_path):
    loads, project = tmp_path / "loads", tmp_path / "project"
    project.mkdir()
    (project / "flow.py").write_text(f"LOADS = {str(loads)!r}{SEARCH}")
    env = {"PATH": os.defpath, "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
    env["FFD_STATE"] = str(tmp_path / "state")
    commands = ["run flow.py:w", "run flow.py:w -p ks=[2,1,3]", "describe w/load", "artifact get w/load result ../data"]
    for command in commands:
        done = run_ffd(*command.split(), env=env, cwd=project, merges_stderr=True)
        assert done.returncode == 0, done.stdout
    # The second run takes two copies from the cache.
    assert sorted(loads.read_text().split()) == ["trial_0__train", "trial_1__train", "trial_2__train"]
