"""Test that a Python workflow can be added to another one like a task, and that its parent gets what it returns."""

import importlib.util
import json
import os
import sys

import pytest
from support.forked_cli import run_ffd

from ffd.compiler.source import compile_source
from ffd.sdk._authoring.placeholders import AuthoringError
from ffd.testing.builders import nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

TASKS = """
import dataclasses, os, pathlib, types, typing, ffd
Named = typing.NamedTuple("Named", [("loss", float)])
Record = dataclasses.make_dataclass("Record", ["loss"])
class Fit(typing.TypedDict):
    loss: float
@ffd.task
def choose() -> float: return 0.25
@ffd.task
def train(lr: float) -> Fit: return {"loss": 0.75}
@ffd.task
def count(lr: float) -> int: return 7
@ffd.task
def show(value) -> None: print(value)
@ffd.task(typed=True)
def write(name: str) -> ffd.File:
    pathlib.Path(name).write_text(name.upper())
    return ffd.File(name)
@ffd.task(typed=True)
def read(files: list[ffd.File]) -> str:
    return " ".join(f"{os.path.basename(each)}={open(each).read()}" for each in files)
"""
OUTPUTS = {"choose": {"result": "0.25"}, "train": {"loss": "0.75"}, "count": {"result": "7"}}
INCLUDED = "ffd.step('trial', use=trial.document())"


@pytest.fixture
def build(tmp_path, monkeypatch, small_heap):
    def build(trial, main):
        workflows = f"@ffd.workflow\ndef trial(k: int = 1): {trial}\n@ffd.workflow\ndef main(ks: list = [5, 6]): {main}"
        (tmp_path / "flow.py").write_text(TASKS + workflows)
        spec = importlib.util.spec_from_file_location("flow", tmp_path / "flow.py")
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, "flow", module)
        spec.loader.exec_module(module)
        return module.main.source_text()[0]

    return build


def shown(text):
    compiled = compile_source(text.encode())
    assert compiled.faults == ()
    cluster = Cluster(nodes(), lambda attempt, rank: Behaviour(outputs=OUTPUTS.get(attempt.task.split("__")[-1], {})))
    cluster.send(submit(compiled.spec, params={param.name: param.default for param in compiled.spec.params}))
    cluster.run()
    (value,) = (launch.with_["value"] for attempt, launch in cluster.launch_requests.items() if attempt.task == "show")
    return value


@pytest.mark.safety
@pytest.mark.parametrize("call", ["trial.step()", INCLUDED])
@pytest.mark.parametrize(
    ("returned", "read", "expected"),
    [
        ("train.step(lr).loss", "", 0.75),
        ("count.step(lr)", "", 7),
        ("train.step(lr)", ".loss", 0.75),
        ("{'n': count.step(lr), 'twice': lr.result * 2}", ".twice", 0.5),
        ("{'n': count.step(lr), 'other': object()}", ".n", 7),
        ("lr, k, {'a': {'b': None}}", "", [0.25, 1, {"a": {"b": None}}]),
        ("count.map(lr=[1.0, 2.0])", "", [7, 7]),
        ("f'{k}'", "", "1"),
        ("f'{k}-{k}'", "", "1-1"),
        ("'${{ params.k > 0 ? 3 : 4 }}'", "", 3),
        ("None", "", 0.25),
        ("Named(train.step(lr).loss * 2)", ".loss", 1.5),
        ("Record(train.step(lr).loss * 2)", ".loss", 1.5),
    ],
)
def test_the_parent_gets_what_is_returned(build, capsys, call, returned, read, expected):
    assert shown(build(f"lr = choose.step(); return {returned}", f"show.step({call}{read})")) == expected
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("call", ["trial.step()", INCLUDED])
@pytest.mark.parametrize("returned", ["object()", "train.step(lr)", "list(range(9_000))", "{1: lr}"])
def test_a_result_that_was_not_returned_is_searched_with_a_warning(build, capsys, call, returned):
    assert shown(build(f"lr = choose.step(); return {returned}", f"show.step({call})")) == 0.25
    assert "trial does not return `result`" in capsys.readouterr().err


@pytest.mark.parametrize("call", ["trial.step()", INCLUDED])
def test_an_attribute_of_an_unsupported_object_is_searched_with_a_warning(build, capsys, call):
    trial = "return types.SimpleNamespace(loss=train.step(1.0).loss * 2)"
    assert shown(build(trial, f"show.step({call}.loss)")) == 0.75
    assert "trial returns an unsupported object" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("trial.step(2).result * 0.5", 4.5),
        ("trial.map(k=[1, 2])", [8, 9]),
        ("trial.options(max_parallel=1).map(k=count.map(lr=[1.0, 2.0]))", [14, 14]),
        ("trial.map(k=ks).result.max()", 13),
        ("trial.map(k=ks).succeeded.k", [5, 6]),
        ("trial.map(k=range(2)).succeeded.k", [0, 1]),
        ("trial.map(k=ks).succeeded", [12, 13]),
        ("trial.options(name='again').options(when=ks.size() > 0).step(trial.step())", 15),
    ],
)
def test_step_map_and_options(build, value, expected):
    assert shown(build("return count.step(1.0).result + k", f"show.step({value})")) == expected


@pytest.mark.parametrize(
    ("trial", "main", "message"),
    [
        ("choose.step()", "trial.step(j=1)", "unexpected keyword"),
        ("choose.step()", "trial.step('a')", "annotated as int, but receives str"),
        ("choose.step()", "trial.step(write.step('a'))", "receives a file"),
        ("return write.step('a')", "count.step(trial.step())", "receives a file"),
        ("return choose.step()", "count.step(trial.map(k=ks))", "receives list"),
        ("return choose.step()", "a, b = trial.step()", "unpacked.*return a tuple"),
        (INCLUDED, "trial.step()", "includes itself: trial -> trial; to repeat steps"),
        ("main.step()", "trial.step()", "includes itself: main -> trial -> main;"),
    ],
)
def test_mistakes_are_refused_during_the_build(build, trial, main, message):
    with pytest.raises(AuthoringError, match=message):
        build(trial, main)


def test_a_task_joins_two_branches_without_a_warning(build):
    branches = "choose.options(name='a', when=k > 0).step(); choose.options(name='b', when=k <= 0).step()"
    either = "'${{ params.k > 0 ? tasks.a.outputs.result : tasks.b.outputs.result }}'"
    join = f"count.options(needs=dict(a='not-failed', b='not-failed')).step({either})"
    compiled = compile_source(build(f"{branches}; {join}", "trial.step()").encode())
    assert (compiled.faults, compiled.warnings) == ((), ())


def test_a_return_leaves_the_tasks_of_the_document_as_they_are(build):
    trial, main = "train.step(choose.step())", f"count.step({INCLUDED}.loss)"
    returning = json.loads(build(f"return {trial}", f"return {main}"))
    assert returning.pop("outputs") == {"result": "${{ tasks.count.outputs.result }}"}
    assert returning == json.loads(build(trial, main))


FILES = """
@ffd.workflow
def silent(): write.step("s.txt")
@ffd.workflow
def trial(name: str, data: ffd.File):
    return {"model": write.step(name), "seen": read.step([data]), "data": data}
@ffd.workflow
def best(data: ffd.File):
    trials = trial.map(name=["a.pt", "b.pt"], fixed={"data": data})
    return {"last": trials.model[-1], "all": trials.model, "seen": trials.seen[0], "data": trials.data[0]}
@ffd.workflow
def outer(data: ffd.File): return best.step(data)
@ffd.workflow
def main():
    found = outer.step(write.step("d.csv"))
    old = ffd.step("old", use=silent.document())
    copies = ffd.step("copies", use=silent.document(), foreach=[1])
    lists = [[found.last, found.data, silent.step(), old, old.result["uri"]], found.all, copies]
    show.step([found.seen, *(read.options(name=f"read{n}").step(files) for n, files in enumerate(lists))])
"""


@pytest.fixture
def cli(tmp_path):
    """Return a function that runs a command in the directory `project`, and returns its output."""
    project = tmp_path / "project"
    project.mkdir()
    env = {"PATH": os.defpath, "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
    env["FFD_STATE"] = str(tmp_path / "state")

    def cli(command, exit_code=0):
        done = run_ffd(*command.split(), env=env, cwd=project, merges_stderr=True)
        assert done.returncode == exit_code, done.stdout
        return done.stdout

    return cli


@pytest.mark.full
@pytest.mark.process
def test_files_keep_their_names_on_the_way_in_and_out(tmp_path, cli):
    (tmp_path / "project/flow.py").write_text(TASKS + FILES)
    cli("run flow.py:main")
    mixed = "b.pt=B.PT d.csv=D.CSV s.txt=S.TXT s.txt=S.TXT 4=S.TXT"
    expected = ["d.csv=D.CSV", mixed, "a.pt=A.PT b.pt=B.PT", "s.txt=S.TXT"]
    assert str(expected) in cli("logs main/show")
    assert "last" in cli("artifact ls main/outer")
    cli("artifact get main/outer last ../last")
    assert (tmp_path / "last").read_text() == "B.PT"
    assert "'main.1/copies[0]'" in cli("artifact get main/copies result", exit_code=2)


CHANGED_FILES = """
@ffd.task
def plan() -> list[str]: return ["a", "b" + os.environ["FFD_ATTEMPT"]]
@ffd.task(typed=True)
def where(data: ffd.File) -> str: return os.path.basename(os.environ["FFD_RUN_DIR"]) + "/" + os.path.basename(data)
@ffd.workflow
def trial(data: ffd.File): return where.step(data)
@ffd.workflow
def main():
    files = write.map(name=plan.step()).result
    show.step([trial.map(data=files), trial.options(name="listed").map(data=[files[1]])])
"""


@pytest.mark.full
@pytest.mark.process
@pytest.mark.safety
def test_a_copy_whose_file_has_changed_gets_a_fresh_run_directory(tmp_path, cli):
    (tmp_path / "project/flow.py").write_text(TASKS + CHANGED_FILES)
    cli("run flow.py:main")
    cli("retry main/plan --yes")
    assert str([["trial_0/a", "trial_1-2/b2"], ["listed_0-2/b2"]]) in cli("logs main/show")
