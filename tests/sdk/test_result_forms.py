"""Test tuples, lists of files and pickles, dicts, ranges and dataclasses in Python workflows, and their refusals.

`tests/differential/test_python_forms.py` compares their results with those of plain Python.
"""

import importlib.util
import pickle
import sys
from pathlib import Path

import anyio
import pytest
from click.testing import CliRunner
from support.differential.python_forms import reused_count
from support.e2e.harness import RealDaemon

import ffd
from ffd.cli.main import main as cli
from ffd.compiler.source import compile_source
from ffd.core.spec_rules.param_values import resolve_params
from ffd.daemon.backup.blob_check import check_references
from ffd.errors import Refusal
from ffd.host.config.settings import load as load_settings
from ffd.sdk._authoring.placeholders import AuthoringError
from ffd.testing.builders import nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

TASKS = """
import dataclasses, enum, ffd, typing
from ffd import File, Pickled
Color = enum.Enum("Color", "RED")
Pair = typing.NamedTuple("Pair", [("loss", float), ("size", int)])
@dataclasses.dataclass(frozen=True)
class Config:
    size: int
    lr: float = 0.5
    limit: typing.Optional[int] = None
    tags: list = dataclasses.field(default_factory=list)
    def twice(self): return 2 * self.size
@dataclasses.dataclass
class Checked:
    size: int = 0
    def __post_init__(self): self.size = self.size or 5
Data = dataclasses.make_dataclass("Data", [("table", File)])
Late = dataclasses.make_dataclass("Late", [("size", int, dataclasses.field(init=False))])
@ffd.task(**OPTIONS)
def make(i: int = 0) -> RETURNED: return VALUE
@ffd.task
def show(value) -> None: pass
@ffd.task
def one(x: Pickled[int]) -> None: pass
@ffd.task
def many(x: list[File]) -> None: pass
@ffd.task
def check(checked: Checked) -> int: return checked.size
@ffd.task
def train(config: Config) -> None: pass
@ffd.workflow
def inner(config: Config):
    train.step(config)
    return make.step()
"""


@pytest.fixture
def load(tmp_path, monkeypatch, small_heap):
    def load(returned="int", body="make.step()", params="n: int = 2", options="{}", tasks=TASKS):
        tasks = tasks.replace("RETURNED", returned).replace("OPTIONS", options)
        path = tmp_path / "project/flow.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"{tasks}@ffd.workflow\ndef main({params}): {body}\n")
        spec = importlib.util.spec_from_file_location("flow", path)
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, "flow", module)
        spec.loader.exec_module(module)
        return module

    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # A test writes the file twice within a second.
    return load


def compiled(module):
    result = compile_source(module.main.source_text()[0].encode())
    assert result.faults == ()
    return result.spec


def shown(spec, outputs, **params):
    """Run a workflow in which `make` has the given outputs, and return the values that `show` receives."""
    cluster = Cluster(nodes(), lambda attempt, rank: outputs(attempt))
    cluster.send(submit(spec, params=resolve_params(spec, params)))
    cluster.run()
    return [launch.with_["value"] for attempt, launch in cluster.launch_requests.items() if attempt.task == "show"]


@pytest.mark.parametrize(
    ("returned", "options", "call", "outputs"),
    [
        ("tuple[int, float]", "{}", "flow:make", {"result": "json"}),
        ("Pair", "{'typed': True}", "flow:make.with_types", {"result": "json"}),
        ("dict[str, float]", "{'typed': True}", "flow:make.with_types", {"result": "json"}),
        ("dict[str, float]", "{'outputs': {'loss': 'float'}}", "flow:make", {"loss": "float"}),
        ("list[File]", "{'outputs': {'result': 'json'}}", "flow:make", {"result": "json"}),
    ],
)
def test_the_forms_of_earlier_releases_keep_their_documents(load, returned, options, call, outputs):
    assert load(returned, options=options).main.document()["tasks"] == {"make": {"call": call, "outputs": outputs}}


@pytest.mark.parametrize(
    ("returned", "body", "expected"),
    [
        ("tuple[float, int]", "a, b = make.step(); show.step([a * 0.5, b])", [[1.5, 4]]),
        ("tuple[float, int]", "show.step(make.step()[-1])", [4]),
        ("tuple[float, int]", "show.step(make.map(i=range(n)).succeeded.result_1)", [[4, 4]]),
        ("tuple[float, int]", "a, b = inner.step(Config(n)); show.step([a * 0.5, b])", [[1.5, 4]]),
        ("list[int]", "show.map(value=range(make.step()[0], make.options(name='b').step().size() + 3))", [3, 4]),
        ("list[int]", "show.map(value=n.range())", [0, 1]),
        ("list[int]", "show.map(value=range(n - 3))", []),
    ],
)
def test_a_workflow_reads_the_parts_of_a_json_result(load, returned, body, expected):
    spec = compiled(load(returned, body))
    assert shown(spec, lambda _: Behaviour(outputs={"result": "[3, 4]"})) == expected


def test_a_dataclass_parameter_works_with_replace_and_asdict(load):
    body = "show.step(dataclasses.asdict(other := dataclasses.replace(c, lr=c.lr * 2))); train.step(other)"
    spec = compiled(load(body=body, params="c: Config"))
    assert shown(spec, lambda _: Behaviour(), c={"size": 1}) == [{"size": 1, "lr": 1.0, "limit": None, "tags": []}]


def test_a_dataclass_is_checked_and_completed_at_submission(load, capsys):
    body = "show.step([config.size, config.lr * 0.5, config]); train.step(config); inner.map(config=[Config(1)])"
    spec = compiled(load(body=body, params="config: Config = Config(1, lr=2)"))
    assert capsys.readouterr().err == ""
    whole = {"size": 1, "lr": 2.0, "limit": None, "tags": []}
    assert shown(spec, lambda _: Behaviour()) == [[1, 1.0, whole]]
    assert shown(spec, lambda _: Behaviour(), config={"size": 3}) == [[3, 0.25, whole | {"size": 3, "lr": 0.5}]]
    for text, message in {
        '{"size": 1, "limt": 2}': "unknown field .limt.*did you mean `limit`",
        '{"size": "1"}': "field `size`: expected an integer",
        "{}": "field `size`: a value is required",
    }.items():
        with pytest.raises(Refusal, match=message):
            resolve_params(spec, {"config": text}, from_text=True)


# What is refused, a part of the hint, and the changes that follow it.
HINTS = [
    ({"returned": "dict[str, Pickled[int]]"}, "ffd.Pickled[dict[str, T]]", {"returned": "Pickled[dict[str, int]]"}),
    ({"returned": "list[list[Pickled[int]]]"}, "list[ffd.Pickled[T]]", {"returned": "list[Pickled[list]]"}),
    ({"returned": "dict[str, File]"}, "list[ffd.File]", {"returned": "list[File]"}),
    ({"returned": "Data", "options": "{'typed': True}"}, "a tuple", {"returned": "tuple[File, int]"}),
    ({"returned": "dict[int, float]", "options": "{'typed': False}"}, "typed=False", {"options": "{}"}),
    ({"returned": "tuple[Pickled[int], Color]", "options": "{'typed': False}"}, "typed=False", {"options": "{}"}),
    ({"returned": "set"}, "ffd.Pickled[T]", {"returned": "Pickled[set]"}),
    ({"returned": "list", "body": "a, b = make.step()"}, "tuple[A, B]", {"returned": "tuple[int, int]"}),
    ({"returned": "Pair", "body": "a, b = make.map(i=[1])"}, "`.loss`", {"body": "show.step(make.map(i=[1]).loss)"}),
    ({"returned": "Pair", "body": "show.step(make.step())"}, "each element", {"body": "show.step(make.step()[1])"}),
    ({"returned": "dict", "body": "make.step().a"}, '["a"]', {"body": "show.step(make.step()['a'])"}),
    ({"returned": "list[File]", "body": "len(make.step())"}, ".size()", {"body": "show.step(make.step().size())"}),
    (
        {"returned": "list[File]", "body": "many.step(make.map(i=[1]))"},
        ".map(...)",
        {"body": "many.map(x=make.map(i=[1]))"},
    ),
    (
        {"returned": "Pickled[list]", "body": "one.map(x=make.step())"},
        "list[ffd.Pickled[T]]",
        {"returned": "list[Pickled[int]]"},
    ),
    (
        {"returned": "File", "body": "show.step({'a': make.step()})"},
        "pass a list",
        {"body": "many.step([make.step()])"},
    ),
    ({"returned": "list[File]", "options": "{'gang': 2}"}, "one directory", {"returned": "File"}),
    (
        {"returned": "list[Pickled[int]]", "body": "ffd.step('g', roles={'a': make.role()})"},
        "ffd.Pickled[list[T]]",
        {"returned": "Pickled[list]"},
    ),
    ({"body": "[make.step(i) for i in range(n)]"}, ".map(...)", {"body": "make.map(i=range(n))"}),
    ({"body": "make.map(i=(lambda f: f(n))(range))"}, ".range()", {"body": "make.map(i=n.range())"}),
    (
        {"returned": "list[int]", "body": "show.map(value=range(0, n, 2))"},
        "return the list from a task",
        {"body": "show.map(value=make.step(n))"},
    ),
    ({"params": "c: Data"}, "a parameter of its own", {"params": "table: File"}),
    ({"params": "c: Config", "body": "show.step(c.twice())"}, "pass the whole value", {"body": "train.step(c)"}),
    ({"params": "c: Checked", "body": "show.step(c.size)"}, "pass the whole", {"body": "show.step(check.step(c))"}),
    (
        {"params": "c: Config", "body": "c.limit is None or make.step()"},
        "when=(c.limit != None)",
        {"body": "make.options(when=(c.limit != None)).step()"},
    ),
    ({"params": "c: Late"}, "a property", {"params": "c: Config"}),
]


@pytest.mark.parametrize(("refused", "hint", "changes"), HINTS)
def test_following_the_hint_of_a_refusal_gives_a_valid_workflow(load, capsys, refused, hint, changes):
    with pytest.raises(AuthoringError) as caught:
        load(**refused).main.document()
    assert hint in caught.value.hint
    capsys.readouterr()
    compiled(load(**refused | changes))
    assert capsys.readouterr().err == ""


def test_following_the_hint_for_allow_failure_lets_a_sweep_succeed(load):
    body = "show.step(inner.options(allow_failure=True).map(config=[Config(1), Config(2)]).succeeded.result)"
    (fault,) = compile_source(load(body=body).main.source_text()[0].encode()).faults
    decorator = '@ffd.workflow(defaults={"allow_failure": True})'
    assert decorator in fault.hint
    module = load(body=body.replace("allow_failure=True", ""), tasks=TASKS.replace("@ffd.workflow", decorator))

    def outputs(attempt):
        return Behaviour(exit_code=int(attempt.task == "inner_0__make"), outputs={"result": "7"})

    assert shown(compiled(module), outputs) == [[7]]


@pytest.mark.parametrize(
    ("returned", "value", "variables", "message"),
    [
        ("tuple[Pickled[int], int]", (1,), {}, "make must return a tuple of 2 values"),
        ("list[Pickled[int]]", None, {}, "the output `result` of make must be a list"),
        ("list[Pickled[int]]", [0] * 1_001, {}, "has 1,001 elements, more than MAX_LIST_ELEMENTS"),
        ("list[File]", [], {"LOCAL_RANK": "0"}, "from a gang or a launcher; return one directory"),
    ],
)
def test_a_result_that_does_not_fit_fails_its_producer(load, monkeypatch, returned, value, variables, message):
    module = load(returned)
    module.VALUE = value
    for name, text in variables.items():
        monkeypatch.setenv(name, text)
    with pytest.raises(SystemExit, match=message):
        module.make.with_parts.with_files()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.safety
def test_the_cache_and_the_check_of_a_backup_notice_a_lost_element(load, tmp_path_factory):
    module = load(
        "list[Pickled[int]]",
        "parts = make.step(); one.map(x=parts); return parts",
        "config: Config",
        "{'cache': True, 'gang': 2}",
        TASKS + "VALUE = [1, {2}]\n",
    )
    state = tmp_path_factory.mktemp("s")
    settings = f'[daemon]\nstate_dir = "{state}"\n'
    (state / "ffd.toml").write_text(settings)
    daemon = RealDaemon(state, "--config", str(state / "ffd.toml"))
    anyio.run(daemon.start)
    try:
        client = ffd.connect(daemon.address)

        def run():
            return client.submit(module.main, config=module.Config(1)).wait(120, check=True)

        first = run()
        assert first.load() == [1, {2}]
        listed = CliRunner().invoke(cli, ["--address", daemon.address, "artifact", "ls", "main", "-o", "name"])
        assert listed.stdout.splitlines() == ["main.1/make result[0]", "main.1/make result[1]"]
        assert pickle.loads(Path(first["make"].download("result[1]", state / "part")).read_bytes()) == {2}  # noqa: S301
        (lost,) = (state / "blobs").rglob(first["make"].outputs["result"][1]["sha256"])
        lost.unlink()
        (problem,) = anyio.run(check_references, load_settings(settings, "ffd.toml")).problems
        assert "artifact result of main.1" in problem
        assert [reused_count(run(), "make") for _ in range(2)] == [0, 1]
    finally:
        daemon.stop()
