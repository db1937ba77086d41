"""Test Python workflows in a project with a package, reloads, patches and saved files."""

import importlib
import json
import os
import re
import sys
from contextlib import nullcontext
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.doc_pages import PageRunner
from support.forked_cli import run_ffd

from ffd.core.expr import Scope, compile_expr, evaluate
from ffd.core.expr.key_order import KeyOrder
from ffd.sdk._authoring.placeholders import AuthoringError

pytestmark = pytest.mark.safety

FEATURES = "FACTOR = 2\ndef scale(x): return x * FACTOR\ndef unused(): pass\n"
FLOW = """\
import dataclasses, shutil
import ffd
from churn import features

@dataclasses.dataclass
class Settings:
    lr: float = 0.1

SETTINGS = Settings()
SAMPLE = None
def post(): return shutil.which("ls")
def choose(): return 10.0

@ffd.task(cache=True)
def prepare(x: float) -> dict[str, float]:
    print(post(), SETTINGS.lr, SAMPLE)
    return {"x": features.scale(x)}

@ffd.task
def other(x: float) -> None: pass

@ffd.workflow(code="..")
def main(size: int = 7): return prepare.step(choose())
"""


def write(root, flow, path="flows/churn_flow.py"):
    for name, text in {"src/churn/__init__.py": "", "src/churn/features.py": FEATURES, path: flow}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.fixture
def load(tmp_path, monkeypatch, small_heap):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def load(flow=FLOW, path="flows/churn_flow.py"):
        write(tmp_path, flow, path)
        monkeypatch.syspath_prepend(tmp_path / "src")
        monkeypatch.syspath_prepend(tmp_path / "flows")
        return importlib.import_module(path.partition("/")[2].removesuffix(".py").replace("/", "."))

    yield load
    for name in [name for name in sys.modules if name.startswith("churn")]:
        del sys.modules[name]


@pytest.mark.parametrize("path", ["flows/churn_flow.py", "src/churn/flow.py"])
@pytest.mark.parametrize("is_lazy", [False, True])
@pytest.mark.parametrize("code", [".", ".."])
def test_a_module_outside_the_snapshot_is_named(load, capsys, path, is_lazy, code):
    text = FLOW.replace('".."', repr(code))
    if is_lazy:
        text = text.replace("from churn", "def later(): from churn")
    load(text, path).main.source_text()
    printed = capsys.readouterr().err
    if code == "..":
        assert printed == ""
    else:
        assert printed.count("import churn.features from outside") == 1
        assert 'code=".."' in printed


def test_a_directory_of_installed_packages_is_not_named(load, tmp_path, capsys):
    (tmp_path / "src/churn-1.0.dist-info").mkdir(parents=True)
    load(FLOW.replace('code=".."', "")).main.source_text()
    assert capsys.readouterr().err == ""


def test_an_imported_workflow_follows_a_reload(load, tmp_path, capsys):
    flow = load()
    old = flow.main
    write(tmp_path, FLOW.replace("step(choose())", "step(0.001)").replace("= 7", "= 8"))
    importlib.reload(flow)
    assert old.source_text() == flow.main.source_text()
    assert old.document()["tasks"]["prepare"]["with"] == {"x": 0.001}
    assert old.document()["params"]["size"]["default"] == 8
    assert capsys.readouterr().err == ""

    write(tmp_path, FLOW.replace("def main", "def renamed"))
    importlib.reload(flow)
    old.source_text()
    assert "import it again" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("target", "options", "named"),
    [
        ("churn_flow.post", {}, "post of churn_flow.py"),
        ("churn_flow.post", {"autospec": True}, "post of churn_flow.py"),
        ("churn_flow.post", {"new": lambda: 1}, "post of churn_flow.py"),
        ("churn.features.scale", {}, "scale of features.py"),
        ("churn.features.FACTOR", {"new": 3}, "FACTOR of features.py"),
        ("shutil.which", {}, "shutil.which of churn_flow.py"),
        ("churn_flow.SAMPLE", {"new": 100}, "SAMPLE of churn_flow.py"),
        ("churn_flow.SETTINGS.lr", {"new": 0.5}, "SETTINGS of churn_flow.py"),
        ("churn.features.unused", {}, ""),
        ("churn_flow.choose", {"return_value": 1.0}, ""),
    ],
)
def test_a_patch_is_refused_if_a_task_would_use_it(load, target, options, named):
    main = load().main
    refusal = pytest.raises(AuthoringError, match=f"{named} was changed") if named else nullcontext()
    with mock.patch(target, **options), refusal:
        assert main._doubt(main.source_text()[0], "") == ""


def test_a_task_can_accept_a_patch(load):
    main = load(FLOW.replace("cache=True", 'accept_doubts=["submission"]')).main
    with mock.patch("churn_flow.SAMPLE", 100):
        assert main._doubt(main.source_text()[0], "") == ""


def test_a_whole_task_can_be_replaced(load, capsys):
    flow = load()
    with mock.patch("churn_flow.prepare", flow.other):
        assert "churn_flow:other" in flow.main.source_text()[0]
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("hint", "value", "is_warned"),
    [("dict", {"n": (1, 2)}, True), ("list", [(1, 2)], True), ("list", (1, 2), False), ("dict", {"n": [1]}, False)],
)
def test_a_tuple_that_becomes_a_list_gets_a_warning(load, capsys, hint, value, is_warned):
    text = FLOW.replace("x: float", f"x: {hint}").replace("10.0", repr(value))
    load(text.replace("int = 7", f"{hint} = {value}")).main.source_text()
    assert capsys.readouterr().err.count("will arrive as a list") == (2 if is_warned else 0)


KEYS = st.permutations("abz")
DICTS = st.recursive(st.just(0), lambda inner: st.builds(dict.fromkeys, KEYS, inner), max_leaves=2)


@settings(max_examples=50, derandomize=True, deadline=None)
@given(st.lists(st.builds(dict.fromkeys, KEYS, DICTS), min_size=2, max_size=3))
def test_an_expression_orders_keys_as_python_does_only_on_request(rows):
    for source, expected in {
        "params.rows[1]": rows[1],
        'params.rows[size(params.rows) - 1]["z"]': rows[-1]["z"],
        'params.rows.map(each, each["a"])': [each["a"] for each in rows],
        '(params.rows + [{"y": params.rows[1], "x": 1}])': [*rows, {"y": rows[1], "x": 1}],
    }.items():
        program = compile_expr(source, Scope(fixed_types={"params.rows": "list<dyn>"}))
        assert json.dumps(evaluate(program, {"params.rows": rows}, order=KeyOrder())) == json.dumps(expected)
        assert json.dumps(evaluate(program, {"params.rows": rows})) == json.dumps(expected, sort_keys=True)


@pytest.fixture
def user(tmp_path):
    runner = PageRunner(tmp_path)
    runner.run("```console\n$ ffd daemon run &\n```\n")
    yield runner
    runner.close()


ORDER = """
```python file=flow.py
import ffd

@ffd.task(cache={"version": "1"})
def keys(weights: dict) -> str: return "".join(weights)

@ffd.workflow
def inner(weights: dict): return keys.step(weights)

@ffd.workflow
def main(config: dict = {"w": {"z": 1, "a": 2}, "r": [{"y": 1, "b": 2}]}):
    return {
        "whole": keys.options(name="whole").step(config),
        "selected": keys.step(config["w"]),
        "mapped": keys.options(name="mapped").map(weights=config["r"]),
        "nested": inner.step(config["w"]),
        "returned": config["w"],
    }
```

```console
$ python -c "import ffd, flow; print(*ffd.execute(flow.main.document()).results.values())"
wr az ['by'] az {'a': 2, 'z': 1}
$ python -c "import flow; print(*flow.main.execute().results.values())"
... whole succeeded with the cached result of main.1/whole
wr za ['yb'] za {'z': 1, 'a': 2}
```
"""


@pytest.mark.full
@pytest.mark.process
def test_a_selected_dict_keeps_its_order_and_only_its_tasks_miss_the_cache(user):
    assert user.run(ORDER) == 2


REORDERED = """
import ffd

@ffd.task(cache={"version": "1"})
def keys(weights: dict) -> str: return str(weights)

@ffd.workflow
def main(config: dict = WEIGHTS):
    keys.options(name="whole").step(config)
    keys.options(name="constant").step({"inner": [WEIGHTS]})
    keys.options(name="same").step({"y": 1, "b": 2})
"""


@pytest.mark.full
@pytest.mark.process
def test_a_reordered_dict_is_a_miss(user):
    for order, reordered in (("za", []), ("az", ["constant", "whole"]), ("az", [])):
        (user.home / "work/flow.py").write_text(REORDERED.replace("WEIGHTS", repr(dict.fromkeys(order, 1))))
        said = user._ffd("run", "flow.py")
        assert said.returncode == 0
        missed = re.findall(r"(\w+) runs again: .* had the keys of `weights` in another order", said.stdout)
        assert sorted(missed) == reordered
        assert not json.loads(user._ffd("get", "main", "-o", "json").stdout)["doubts"]


FILES = """
```python file=flow.py
from __future__ import annotations
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict
import ffd
if TYPE_CHECKING:
    from pandas import DataFrame

class Split(TypedDict):
    X_train: ffd.Pickled[DataFrame]
    N: int

@ffd.task(typed=True, cache={"version": "1"})
def split(data: ffd.File) -> Split: return {"X_train": Path(data).read_text(), "N": 1}

@ffd.task
def returns(rows: ffd.Pickled[DataFrame], n: int) -> tuple[ffd.File, list[ffd.File]]:
    for name in ("one.txt", "two.txt", "train.log"):
        Path(name).write_text(rows * n)
    return ffd.File("one.txt"), [ffd.File("two.txt")]

@ffd.task
def save() -> dict[str, float]:
    Path("model.pkl").write_text("new")
    Path("data.csv").write_text("changed")
    return {"auc": float("nan"), "acc": 0.9}

@ffd.workflow
def main():
    parts = split.step("data.csv")
    returns.step(parts.X_train, parts.N)
    return save.step()
```

```console
$ python -c "open('data.csv', 'w').write('1')"
$ ffd run flow.py
$ python -c "open('data.csv', 'w').write('22')"
$ ffd run flow.py
$ ffd why main/split
- cache miss for split: the input ffd-inputs/data changed since main.1
```
"""


@pytest.mark.slow
@pytest.mark.process
def test_lost_files_and_results_are_named_and_stored_ones_are_not_kept_twice(user):
    user.run(FILES)
    found = json.loads(user._ffd("get", "main", "-o", "json").stdout)["doubts"]
    doubts = {(each["task"], each["kind"]): each["text"] for each in found}
    assert set(doubts) == {("save", "unsaved_file")}
    assert "saved data.csv, model.pkl only" in doubts["save", "unsaved_file"]
    (item,) = json.loads(user._ffd("items", "main/save", "-o", "json").stdout)
    assert item["outputs"] == {"result": {"auc": None, "acc": 0.9}} and "null in place of NaN" in item["warning"]
    left = {path.name for path in (user.home / "state").rglob("*")}
    assert left & {"model.pkl", "ffd-inputs", "ffd-outputs"} == {"model.pkl"}


@pytest.mark.slow
@pytest.mark.process
def test_an_edit_of_an_unsent_package_is_a_miss(user):
    work = user.home / "work"
    write(work, f"import sys; sys.path.append({str(work / 'src')!r})\n" + FLOW.replace('code=".."', ""))
    assert "churn.features from outside" in user._ffd("run", "flows/churn_flow.py").stdout
    (work / "src/churn/features.py").write_text(FEATURES.replace("2", "300"))
    assert "churn.features from outside" in user._ffd("run", "flows/churn_flow.py").stdout
    assert "features.py changed" in user._ffd("why", "main").stdout
    retry = user._ffd("retry", "main", "--with", "flows/churn_flow.py", "--dry-run")
    assert "churn.features from outside" in retry.stdout


@pytest.mark.full
@pytest.mark.process
def test_a_hit_from_another_checkout_compares_its_own_package(tmp_path):
    user = PageRunner(tmp_path)  # Without a daemon, each run has the environment of its command.
    for name, factor in (("first", "2"), ("same", "2"), ("other", "3")):
        root = tmp_path / name
        write(root, FLOW.replace('code=".."', ""))
        (root / "src/churn/features.py").write_text(FEATURES.replace("2", factor))
        env = user.environment | {"PYTHONPATH": f"{root}/src{os.pathsep}{user.environment['PYTHONPATH']}"}
        said = run_ffd("run", "flows/churn_flow.py", cwd=root, env=env, merges_stderr=True).stdout
        assert ("with the cached result" in said) == (name == "same"), said
        assert (f"was made before {root}/src/churn/features.py changed" in said) == (name == "other"), said
        assert f'result = {{"x": {factor}0.0}}' in said
        assert not json.loads(user._ffd("get", "main", "-o", "json").stdout)["doubts"]
