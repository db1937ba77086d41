"""Test that the graph of a Python workflow and the bodies of its tasks come from the same text."""

import importlib
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.doc_pages import PageRunner

from ffd.cli.running.new_code import _ignored_edits
from ffd.cli.running.stored_graph import check_graph, is_built_from_python
from ffd.errors import Refusal
from ffd.sdk._authoring.placeholders import AuthoringError
from ffd.sdk.snapshots.archive import Archive, pack
from ffd.sdk.snapshots.upload import warn_of_missing_code

pytestmark = pytest.mark.safety

FILES = {
    "edited_flow.py": """\
import os
import ffd
from edited_lib import SIZE as size, describe, scaled

@ffd.task(env={"MODE": "old"})
def train(lr: float, size: int, depth: int = 1) -> None:
    assert "broken" == "fixed"
    print(describe(lr), os.environ["MODE"])

@ffd.workflow
def main():
    train.step(scaled(0.1), size)
""",
    "edited_lib.py": """\
SIZE = 8
UNIT = "lr"

def describe(lr):
    return f"{UNIT} {lr}"

def scaled(lr):
    return lr * 1
""",
}
# Each edit is (old text, new text, whether it changes the graph).
EDITS = [
    ('"broken"', '"fixed"', False),
    ("import os\n", "# a comment\n\nimport json\nimport os\n", False),
    ('UNIT = "lr"', 'UNIT = "rate"', False),
    ("{UNIT} {lr}", "{UNIT}={lr}", False),
    ("0.1", "0.001", True),
    ('"old"', '"new"', True),
    ("SIZE = 8", "SIZE = 16", True),
    ("lr * 1", "lr * 2", True),
    ("-> None", "-> int", True),
    ("@ffd.workflow", "@ffd.workflow(max_parallel=2)", True),
]


def write(directory: Path, old: str = "", new: str = "") -> None:
    directory.mkdir(exist_ok=True)
    assert not old or any(old in text for text in FILES.values())
    for name, text in FILES.items():
        (directory / name).write_text(text.replace(old, new) if old else text)


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, small_heap: None) -> Iterator[Callable[[], object]]:
    """Write the project, and yield a function that imports its workflow as a notebook would."""
    write(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.delenv("FFD_TASK", raising=False)
    yield lambda: importlib.import_module("edited_flow").main
    for name in ("edited_flow", "edited_lib"):
        sys.modules.pop(name, None)


def snapshot(directory: Path, workflow) -> tuple[Archive, bytes]:
    source = workflow.source_text()[0].encode()
    assert is_built_from_python("workflow.yaml", source)
    paths = [path.name for path in directory.iterdir() if path.is_file()]
    return Archive(pack(str(directory), paths, {"workflow.yaml": source})), source


@pytest.mark.parametrize(("old", "new", "changes_graph"), EDITS)
def test_a_notebook_is_warned_only_of_edits_that_change_the_graph(load, tmp_path, capsys, old, new, changes_graph):
    workflow = load()
    before = workflow.document()
    write(tmp_path, old, new)
    workflow.source_text()
    assert ("changed after the import" in capsys.readouterr().err) == changes_graph

    for name in ("edited_lib", "edited_flow"):
        importlib.reload(sys.modules[name])
    load().source_text()
    assert capsys.readouterr().err == ""
    assert (load().document() != before) == changes_graph


@pytest.mark.parametrize(("old", "new"), [("env=", "typed=True, env="), ("-> None", "-> ffd.File")])
def test_the_body_of_a_task_with_types_or_files_is_not_part_of_the_graph(load, tmp_path, capsys, old, new):
    write(tmp_path, old, new)
    workflow = load()
    path = tmp_path / "edited_flow.py"
    path.write_text(path.read_text().replace('"broken"', '"fixed"'))
    assert "train.with_" in workflow.source_text()[0]
    assert capsys.readouterr().err == ""

    path.write_text(path.read_text().replace("0.1", "0.2"))
    workflow.source_text()
    assert "changed after the import" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("old", "new", "is_warned"), [("SIZE = 8", "SIZE = 16", True), ('UNIT = "lr"', 'UNIT = "rate"', False)]
)
def test_reloading_only_the_library_leaves_its_imported_constants_old(load, tmp_path, capsys, old, new, is_warned):
    load()
    write(tmp_path, old, new)
    importlib.reload(sys.modules["edited_lib"])
    load().source_text()
    assert ("edited_flow.py still has the old SIZE of edited_lib" in capsys.readouterr().err) == is_warned

    importlib.reload(sys.modules["edited_flow"])
    load().source_text()
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("state", ["patched", "not seen", "failed", "edited during the importing cell"])
def test_a_module_that_autoreload_has_patched_is_current(load, tmp_path, capsys, monkeypatch, state):
    path = tmp_path / "edited_lib.py"
    reloader = SimpleNamespace(modules_mtimes={}, failed={str(path): 0} if state == "failed" else {})
    magics = SimpleNamespace(registry={"AutoreloadMagics": SimpleNamespace(_reloader=reloader)})
    callbacks = {}
    shell = SimpleNamespace(magics_manager=magics, events=SimpleNamespace(register=callbacks.__setitem__))
    monkeypatch.setitem(sys.modules, "IPython", SimpleNamespace(get_ipython=lambda: shell))
    workflow = load()
    if state != "edited during the importing cell":
        reloader.modules_mtimes["edited_lib"] = 0
    write(tmp_path, "lr * 1", "lr * 2")
    callbacks["post_execute"]()
    if state != "not seen":
        reloader.modules_mtimes["edited_lib"] = path.stat().st_mtime
    workflow.source_text()
    assert ("changed after the import" in capsys.readouterr().err) == (state != "patched")


@pytest.mark.parametrize(
    ("text", "change", "is_refused"),
    [
        ("RATE = 1", "RATE = 2", True),
        ("RATE: float = 1", "RATE = 2", True),
        ("RATE = {'lr': 1}", "RATE['lr'] = 2", True),
        ("RATE = 1\ndef configure():\n    global RATE\n    RATE = 2", "configure()", True),
        ("RATE = 1", "RATE = 1", False),
        ("RATE = 1\nRATE = 2", "", False),
        ("RATE = 1\nRATE += 1", "", False),
        ("RATE = 1\nOTHER = 1", "OTHER = 2", False),
        ("RATE = {}", "RATE['cached'] = 2", False),
        ("STATE = {'model': None}\ndef RATE():\n    STATE['model'] = 1", "RATE()", False),
        ("RATE = 1\ndef configure():\n    global RATE\n    RATE = 2\nconfigure()", "", False),
    ],
)
def test_a_constant_that_changed_only_in_memory_is_refused(load, tmp_path, text, change, is_refused):
    source = FILES["edited_flow.py"].replace("describe(lr), os", "RATE, os")
    (tmp_path / "edited_flow.py").write_text(f"{source}\n{text}\n")
    workflow = load()
    exec(change, vars(sys.modules["edited_flow"]))  # noqa: S102
    with pytest.raises(AuthoringError, match="was changed in this process") if is_refused else nullcontext():
        assert workflow.source_text()


def test_reloading_only_the_workflow_leaves_the_warning_about_its_library(load, tmp_path, capsys):
    load()
    write(tmp_path, "SIZE = 8", "SIZE = 16")
    importlib.reload(sys.modules["edited_flow"])
    load().source_text()
    assert "edited_lib.py changed after the import" in capsys.readouterr().err


@pytest.mark.parametrize(("old", "new", "changes_graph"), EDITS)
def test_another_copy_of_the_code_is_compared(load, tmp_path, capsys, old, new, changes_graph):
    write(tmp_path / "copy", old, new)
    load()._build(str(tmp_path / "copy"))
    assert ("another version of" in capsys.readouterr().err) == changes_graph


@pytest.mark.ci_cases(4)
@pytest.mark.slow
@pytest.mark.parametrize(("old", "new", "changes_graph"), EDITS)
def test_new_code_is_refused_only_if_it_changes_the_graph(load, tmp_path, old, new, changes_graph):
    archive, source = snapshot(tmp_path, load())
    write(tmp_path, old, new)
    if not changes_graph:
        assert check_graph(archive, source, str(tmp_path), "main.1") == ""
        return
    with pytest.raises(Refusal) as refused:
        check_graph(archive, source, str(tmp_path), "main.1")
    assert refused.value.hint == f"run `ffd retry main.1 --with {tmp_path}/edited_flow.py:main`"


@pytest.mark.slow
def test_a_graph_that_cannot_be_checked_gets_a_warning(load, tmp_path):
    write(tmp_path, "0.1", "os.getpid()")
    archive, source = snapshot(tmp_path, load())
    assert "now builds another graph" in check_graph(archive, source, str(tmp_path), "main.1")
    write(tmp_path, "0.1", "os.getpid()")
    with open(tmp_path / "edited_flow.py", "a") as file:
        file.write("import a_package_that_only_the_cluster_has\n")
    assert "cannot be built here" in check_graph(archive, source, str(tmp_path), "main.1")
    other = source.replace(b'"name": "main"', b'"name": "from_a_cell"')
    assert "cannot find the function" in check_graph(archive, other, str(tmp_path), "main.1")


@pytest.mark.slow
def test_an_edited_configuration_changes_the_graph(load, tmp_path):
    write(tmp_path, "0.1", 'float(__import__("pathlib").Path(__file__).with_name("lr.txt").read_text())')
    (tmp_path / "lr.txt").write_text("0.1")
    archive, source = snapshot(tmp_path, load())
    (tmp_path / "lr.txt").write_text("0.2")
    with pytest.raises(Refusal, match=r"your edits of lr\.txt"):
        check_graph(archive, source, str(tmp_path), "main.1")


def test_new_code_warns_of_an_edited_sub_workflow_file(tmp_path):
    source = b"name: w\ntasks: {t: {use: ./inner.yaml}}"
    (tmp_path / "w.yaml").write_bytes(source)
    (tmp_path / "inner.yaml").write_text("old")
    archive = Archive(pack(str(tmp_path), ["inner.yaml"], {"w.yaml": source}))
    assert _ignored_edits(archive, source, str(tmp_path / "w.yaml"), str(tmp_path)) == []
    (tmp_path / "inner.yaml").write_text("new")
    [warning] = _ignored_edits(archive, source, str(tmp_path / "w.yaml"), str(tmp_path))
    assert warning.startswith("your edits of inner.yaml are ignored")


@pytest.mark.full
@pytest.mark.process
def test_the_hints_lead_to_the_edited_workflow(tmp_path_factory):
    user = PageRunner(tmp_path_factory.mktemp("graph"))
    work = user.home / "work"
    try:
        write(work)
        assert (
            "ffd retry main.1 --wait --with edited_flow.py --code ."
            in user._ffd("run", "edited_flow.py", "--code", ".").stdout
        )
        assert "to send your edits, use --with FILE" in user._ffd("retry", "main", "--dry-run").stdout

        write(work, '"broken"', '"fixed"')
        flow = work / "edited_flow.py"
        assert "warning" not in user._ffd("retry", "main", "--code", ".", "--dry-run").stdout
        flow.write_text(flow.read_text().replace("0.1", "0.001").replace('"old"', '"new"'))
        refused = user._ffd("retry", "main", "--code", ".")
        assert refused.returncode
        assert "ffd retry main.1 --with edited_flow.py:main --wait --keep-results`" in refused.stdout
        assert "lr 0.001 new" in user._ffd("retry", "main.1", "--with", "edited_flow.py:main").stdout
    finally:
        user.close()


def test_python_prints_each_warning_of_a_submission_once(capsys):
    accepted = {"warnings": ["w.yaml:1:9: tasks.only_here: `cache` has no effect\n  hint: set `cache.key`"]}
    for _ in range(2):
        warn_of_missing_code(accepted, "w.yaml")
    assert capsys.readouterr().err == (
        "ffd: warning: w.yaml:1:9: tasks.only_here: `cache` has no effect; hint: set `cache.key`\n"
    )


NOTEBOOK = """\
import pathlib, edited_flow
file = pathlib.Path("edited_flow.py")
file.write_text(file.read_text().replace("0.1", "0.001").replace('"broken"', '"fixed"'))
edited_flow.main.submit().wait(check=True)
"""


@pytest.mark.slow
@pytest.mark.process
def test_what_the_client_saw_stays_with_the_run(tmp_path_factory):
    user = PageRunner(tmp_path_factory.mktemp("doubt"))
    work = user.home / "work"
    run = partial(subprocess.run, cwd=work, env=user.environment, capture_output=True, text=True, check=True)
    try:
        write(work)
        user._ffd("daemon", "start")
        assert "changed after the import" in run([sys.executable, "-c", NOTEBOOK]).stderr
        assert "changed after the import" in user._ffd("why", "main").stdout
        user._ffd("retry", "main", "--with", "edited_flow.py", "--yes")
        user._ffd("wait", "main")
        assert "lr 0.001 old" in user._ffd("logs", "main").stdout
        assert "changed after the import" not in user._ffd("why", "main").stdout

        with open(work / "edited_lib.py") as data:
            refused = run([sys.executable, "-m", "ffd", "run", "--", "wc"], stdin=data, check=False)
            assert refused.returncode == 2 and refused.stderr.count("does not get this standard input") == 1
            run(["bash", "-c", '"$0" -m ffd run -- wc; true', sys.executable], stdin=data)  # It is only inherited.
        assert "does not get this standard input" in user._ffd("why", "wc").stdout
    finally:
        user._ffd("daemon", "stop")
        user.close()
