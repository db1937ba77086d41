"""Test that an operator on an f-string with a placeholder gives what Python gives for the value, or says why not."""

import gc
import importlib.util
import json
import sys
from pathlib import Path

import pytest

import ffd
from ffd.compiler.source import compile_source
from ffd.sdk._authoring.placeholders import AuthoringError
from ffd.testing.builders import nodes, submit
from ffd.testing.cluster import Cluster

HELPER = "import hashlib, os, pathlib, re, urllib.parse\n"
HELPER += "def compute(name, n):\n    path = f'runs/{{name}}-{{n}}.pt'\n    return {}\n"
FLOW = """import ffd, helper
@ffd.workflow
def w(name: str = "a", n: int = 1):
    ffd.step("t", call="a:b", with_={"result": helper.compute(name, n)})
"""
VALUES = [("a", 1), ("", -20), ("big/é" * 5, 3)]
RIGHT = [
    "path[:4]", "path[5:]", "path[:-3]", "path[-2:]", "path[2:-1]", "path[0]", "path[-3]", "path[:]", "path[:99]",
    "path[-99:]", "path[:len(path) - 3]", "path[path.index('/') + 1:]", "path[:path.rfind('.')]", "path[len(path) - 1]",
    "path[-len(f'{n}.pt'):]", "path[len(f'runs/{name}'):]",
    "len(path)", "len(path) * 2", "len(path) > 4", "1 if len(path) else 0",
    "1 if 0 < len(path) > 3 else 0", "path < 's'", "path.endswith(('.pt', '.x'))",
    "1 if path == 'other' else 0", "1 if path != '' else 0", "1 if path == path[:] else 0", "path == None",
    "1 if f'a{n}' == f'b{n}' else 0", "1 if f'a{n}' == 'ab' else 0", "path.startswith('x')", "'runs' in path",
    "' ' in f'a{n}'", "path in ['x', 'y']", "path in [path]", "{path: 1}[path]", "{'x': 1}.get(path, 2)",
    "'x' in {path: 1}", "path not in 'x'", "[1, 2, 3][1:][0] + len({1: 2})", "[x for x in (lambda: path[:3])()]",
    "sorted([path, 'z', 'a'])", "max((1, path), (2, 'a'))[1]", "[path, 1] == ['runs/a-1.pt', 2]", "[path] == [path]",
    "sorted([path, 'runs/b'], key=lambda each: each.endswith('.pt'))", "(1, path) < (2, 'a')", "min([], default=1)",
    "re.compile('x').sub(path, 'x')", "len(path) + len(f'{n}')", "f'{1.5:.3}'", "list(map(len, ['a']))",
    "f'--lr {n / 2}'.split()", "f'A/{n / 2}'.lower().replace('/', '_')", "f' {path} '.strip()",
    "1 if path else 0", "not path", "path or 'x'", "1 if f'{n}' else 0", "0 or [] or 2", "[x for x in (0, 1) if x]",
    "os.path.splitext(path)[0]", "pathlib.Path(path).suffix", "'a'.encode().hex()",
    "os.environ.get('PATH', path)[:0] + f'model.params.n={n} --params-name {name}'",
]  # fmt: skip
# Each is right for the text, and for some of the values.
CHECKED = [
    "1 if path == 'runs/a-1.pt' else 0", "'runs/a-1.pt' != path", "path < 'runs/b'", "'big' in path", "'1' in f'a{n}'",
    "1 if len(path) > 45 else 0", "len(path) + len(f'{n}') > 58", "min(len(path), 45) == 45", "f'{name}' == 'a'",
    "path in ('runs/a-1.pt',)", "{'runs/a-1.pt': 1}.get(path)", "'runs/a-1.pt' in [path]", "f'a{n}' in 'a1'",
    "f'{name}' in ['a', 'b']", "'big' in f'{name}'", "f'{name}'.startswith(('big', 'c'))", "path[5:].startswith('a')",
    "f'x{name}'.endswith('é')", "[path, 1] == ['runs/a-1.pt', 1]", "{'k': (path,)} != {'k': ('runs/a-1.pt',)}",
    "(path, 1) in [('runs/a-1.pt', 1)]", "['runs/a-1.pt'].count(path)", "f'a{n}' == f'{name}1'", "path[:44]",
    "len(path.split('/'))", "len(f'run {name} x'.split())", "len(f'run a{name}'.split('ab'))",
    "len(f'{name}'.split('/'))", "f'{name}'.count('big')",
    "0\ndef compute(name, n):\n  match f'a{n}':\n    case 'a1': return 1",
]  # fmt: skip
WARNED = [
    "sorted([path, 'runs/b'])", "max(path, 'runs/b')", "[path, 'runs/b'].sort()", "sorted([path, 'a'], key=len)",
    "[path] < ['runs/b']", "{path} == {'runs/a-1.pt'}", "re.compile('a-').sub('', path)", "bool(hash(path))",
    "bool(re.compile('a-').search(string=path))", "len(list(path))", "sum(1 for x in path)", "f'{path:>50}'",
    "path[5] == 'a'", "path[:7] == 'runs/a-'", "'=' * len(path)", "len(range(len(path)))", "path.ljust(50)",
    "f'a{n / 2}'.replace('5', 'x')",
    "f'a{n / 2}' == 'a0.5'", "len(f'a{n / 2}') > 40", "path in [f'runs/{i}-1.pt' for i in range(999)]",
    "1 if f'{name}' else 0", "not f'{name}{name}'", "f'{name}' or 'x'", "1 if 1 and f'{name}' else 0",
    "[1 for x in [f'{name}'] if x]",
]  # fmt: skip
REFUSED = ["path[:9]", "path[7:]", "path[::-1]", "'x' + path[:-5]", "('%s!' % name)[:5]", "(lambda: path[:7])()"]
MANGLED = [
    r"re.sub(r'\W+', '-', path)", "re.compile('[^a-z]').sub('', path)", "urllib.parse.quote(path)", "re.escape(path)",
    "''.join(c if c.isalnum() else '_' for c in path)", "path.translate({36: None, 123: None})",
    "urllib.parse.quote_plus(f'a{n}').upper()", "hashlib.md5(path.encode()).hexdigest()[:8]", "f'{n}'.encode().hex()",
    "os.path.exists(path)", "pathlib.Path(path).is_file()", "pathlib.Path(f'runs/{name}').suffix",
]  # fmt: skip


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, small_heap: None):
    def load(expression: str):
        for name, text in (("helper", HELPER.format(expression)), ("flow", FLOW)):
            (tmp_path / f"{name}.py").write_text(text)
            spec = importlib.util.spec_from_file_location(name, tmp_path / f"{name}.py")
            monkeypatch.setitem(sys.modules, name, module := importlib.util.module_from_spec(spec))
            spec.loader.exec_module(module)
        return module

    return load


def run(source: str, name: str, n: int) -> Cluster:
    compiled = compile_source(source.encode())
    assert compiled.spec is not None, compiled.faults
    cluster = Cluster(nodes())
    cluster.send(submit(compiled.spec, params={"name": name, "n": n}))
    return cluster


@pytest.mark.ci_cases(45)
@pytest.mark.slow
@pytest.mark.filterwarnings("error", "ignore:r?(find|index).. sees the text")
@pytest.mark.parametrize("expression", RIGHT)
def test_an_operator_gives_what_it_gives_for_the_value(load, expression: str) -> None:
    flow = load(expression)
    code = flow.helper.compute.__code__
    source = flow.w.source_text()[0]
    assert flow.helper.compute.__code__ is code
    for name, n in VALUES:
        (launch,) = run(source, name, n).launch_requests.values()
        assert json.dumps(launch.with_["result"]) == json.dumps(flow.helper.compute(name, n))


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("expression", CHECKED)
def test_a_result_for_the_text_is_kept_and_fails_exactly_the_runs_that_it_is_wrong_for(load, expression: str) -> None:
    flow = load(expression)
    source, outcomes = flow.w.source_text()[0], set()
    assumed = flow.w.document()["tasks"]["t"]["with"]["result"]
    for name, n in [*VALUES, ("x" * 60, 1)]:
        cluster, right = run(source, name, n), flow.helper.compute(name, n)
        is_right = right == (f"runs/{name}-{n}.pt" if isinstance(assumed, str) else assumed)
        assert [each.with_["result"] for each in cluster.launch_requests.values()] == [right] * is_right
        assert ("message='the workflow function assumed" in repr(cluster.event_log).replace('="', "='")) != is_right
        outcomes.add(is_right)
    assert outcomes == {True, False}


EDITED = [
    "path.replace('/', '_')", "path.replace('.', '_')", "path.replace('s/a', '')", "path.replace('-', '_', 1)",
    "path.lower()", "path.upper()", "f'{name}'.lower()", "f'{name}'.replace('/', '-')", "f' {name} '.strip()",
    "f'{name}/x'.lstrip('/')", "f'x/{name}'.rstrip('/')", "f'{name}{n}'.strip('-')", "f'a {name} b{n}'.split()",
    "path.rsplit('/', 1)", "f'{name},x'.split(',')", "os.path.basename(path)", "os.path.dirname(path)",
    "pathlib.Path(path).name", "pathlib.Path(path).stem", "str(pathlib.Path(path).parent)",
]  # fmt: skip


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("expression", EDITED)
def test_an_edited_string_is_right_or_fails_the_run(load, expression: str) -> None:
    flow = load(expression)
    source = flow.w.source_text()[0]
    outcomes = set()
    for name, n in [*VALUES, ("7", 7), ("Org/v1.5 b/", 2), (" /É\n", 0), ("-a,", 1)]:
        cluster = run(source, name, n)
        results = [each.with_["result"] for each in cluster.launch_requests.values()]
        if results:
            assert results == [flow.helper.compute(name, n)]
        else:
            assert "the workflow function assumed" in repr(cluster.event_log)
        outcomes.add(bool(results))
    assert outcomes == {True, False}


@pytest.mark.parametrize("expression", WARNED)
def test_a_result_that_cannot_be_checked_gets_a_warning_at_its_line(load, expression: str) -> None:
    with pytest.warns(UserWarning, match="pass the string to a task") as caught:
        load(expression).w.source_text()
    assert {(Path(each.filename).name, each.lineno) for each in caught} == {("helper.py", 4)}


@pytest.mark.filterwarnings("ignore:a slice sees")
@pytest.mark.parametrize("expression", REFUSED)
def test_a_task_cannot_receive_a_part_of_a_placeholder(load, expression: str) -> None:
    with pytest.raises(AuthoringError, match="no value until the workflow runs"):
        load(expression).w.source_text()


@pytest.mark.filterwarnings("ignore:.* sees the text")
@pytest.mark.parametrize("expression", MANGLED)
def test_a_result_that_is_wrong_for_every_value_is_refused(load, expression: str) -> None:
    with pytest.raises(AuthoringError, match="no value until the workflow runs"):
        load(expression).w.source_text()
    assert sys.getprofile() is None


@ffd.workflow
def conditions(name: str = "a", n: int = 1, tag: str | None = None):
    ffd.step("before", run="x")
    ffd.step("deferred", run="x", when=(f"{name}-x" == "a-x") & ~(len(f"{name}-x") > 9))
    if f"{tag}-x" != "big-x":
        ffd.step("text", run="x", when="params.n > 0")
        ffd.step("own", run="x", when=n < 5)


@pytest.mark.full
@pytest.mark.parametrize(
    ("params", "launched"),
    [
        ({}, ["before", "deferred", "own", "text"]),
        ({"name": "b", "n": 0, "tag": "small"}, ["before", "own"]),
        ({"name": "b", "n": 5}, ["before", "text"]),
        ({"n": 0, "tag": "big"}, ["before", "deferred"]),
    ],
)
def test_a_check_keeps_the_conditions_of_the_tasks(params: dict[str, object], launched: list[str]) -> None:
    assert "when" not in conditions.document()["tasks"]["before"]
    cluster = Cluster(nodes())
    cluster.send(submit(compile_source(conditions.source_text()[0].encode()).spec, params=params))
    assert sorted(attempt.task for attempt in cluster.launch_requests) == launched


@pytest.mark.full
def test_operators_are_checked_in_functions_that_the_garbage_collector_has_frozen() -> None:
    @ffd.workflow
    def flow(name: str = "a"):
        ffd.step("t", run="x", when=f"{name}-x" == "a-x")

    gc.freeze()
    assert "params.name" in flow.document()["tasks"]["t"]["when"]


@pytest.mark.full
def test_an_output_is_checked_only_by_tasks_that_wait_for_it() -> None:
    @ffd.workflow
    def flow():
        first = ffd.step("first", run="x", outputs={"name": "string"})
        second = ffd.step("second", run="x", outputs={"name": "string"})
        if f"{first.name}-x" == "big-x" or f"{second.name}-x" == "big-x":
            return
        ffd.step("reader", run="x", env={"NAME": first.name})
        ffd.step("other", run="python tasks.first.py")

    with pytest.warns(UserWarning, match="assumes .*tasks.second.* no task can check"):
        document = flow.document()
    assert [name for name, fields in document["tasks"].items() if "when" in fields] == ["reader"]
    assert compile_source(json.dumps(document).encode()).faults == ()


@pytest.mark.full
def test_the_output_of_a_failed_task_is_not_checked() -> None:
    @ffd.workflow
    def flow():
        first = ffd.step("first", run="x", outputs={"name": "string"}, allow_failure=True)
        ffd.step("second", run="x" if f"{first.name}-x" == "big-x" else "y", needs=[first])

    assert flow.document()["tasks"]["second"]["when"].startswith('(tasks.first.state != "succeeded" || ')
    assert compile_source(flow.source_text()[0].encode()).faults == ()


def test_the_base_name_of_a_value_without_a_slash_is_that_value(load) -> None:
    source = load("__import__('os').path.basename(f'{name}')").w.source_text()[0]
    launched = [
        [each.with_["result"] for each in run(source, name, 1).launch_requests.values()] for name in ("a", "a/b")
    ]
    assert launched == [["a"], []]


def test_a_lookup_among_other_f_strings_gets_a_warning(load) -> None:
    with pytest.warns(UserWarning, match="their values may be equal"):
        assert '"result": false' in load("f'a{n}' in [f'a{name}']").w.source_text()[0]


def test_a_function_whose_file_has_changed_keeps_its_code(load, tmp_path: Path) -> None:
    flow = load("'old'[:]")
    (tmp_path / "helper.py").write_text(HELPER.format("'new'[:]"))
    assert '"old"' in flow.w.source_text()[0]
