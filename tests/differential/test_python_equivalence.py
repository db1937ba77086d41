"""Check that a workflow in Python gives the same results as the same workflow in YAML.

Each generated workflow has two tasks. `produce` returns a directory and reports what it was given. `consume` lists the
directory. In Python, `.options()` overrides the decorator's fields; in YAML, the task overrides `defaults`.
"""

import json
import os
import random
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace
from support import effort

from ffd.client.code_client import with_snapshot
from ffd.compiler.source import compile_source
from ffd.protocol.shapes import Submission

pytestmark = pytest.mark.slow

# For each field that takes a map, values that can override each other.
FIELDS = {
    "resources": [{"gpus": 2, "memory": "1Gi"}, {"memory": "2Gi"}, {"gpus": "H100:1"}, {"gpus": 1}, {"gpus": 0}],
    "env": [{"A": "1"}, {"B": "2"}, {"A": "3", "C": "4"}],
    "timeout": ["1h", {"idle": "5m", "step": "10m"}, {"run": "2h", "queue": "1h"}],
    "retry": [2, {"max": 1, "backoff": "2s"}, {"max": 3, "causes": ["oom"]}],
    "gang": [2, 3, {"replicas": 2, "wait": "10m"}],
    "cache": [True, False, {"ttl": "1h"}, {"files": ["work.py"]}],
    "files": [{"a.txt": "a"}, {"b.txt": "b"}],
}
# An argument in Python, and in YAML.
ARGUMENTS = [
    ("n", "${{ params.n }}"),
    ('f"{n}"', "${{ string(params.n) }}"),
    ('[f"{n}", n + 1]', ["${{ string(params.n) }}", "${{ params.n + 1 }}"]),
    ('os.path.join(f"{name}", f"x{n}")', "${{ params.name }}/x${{ params.n }}"),
]
# A parameter in Python, and in YAML.
OPTIONS = [
    ("option: float = 0.5", {"type": "float", "default": 0.5}),
    ("option: str | None = None", {"type": "string", "default": None}),
    ("option: dict = None", {"type": "map", "required": False}),
]
# How the function becomes a task.
DEFINITIONS = [
    "@ffd.task(**FIELDS)\n{function}",
    "@ffd.task(**FIELDS)\n@work.traced\n{function}",
    "{function}\nplain = produce\nproduce = ffd.task(**FIELDS)(work.traced(plain))",
]
# Where each replica writes: to its own directory, to one that all share, or to its own in a shared place.
PLACES = ["out", "{shared}", "{shared}/$FFD_RANK"]

WORK = """
import functools, os, pathlib, time

def traced(function):
    return functools.wraps(function)(lambda **arguments: function(**arguments))

def produce(directory, value, option):
    rank = os.environ["FFD_RANK"]
    os.makedirs(directory, exist_ok=True)
    with open(f"{directory}/shard-{rank}", "w") as shard:
        time.sleep(0.3 * bool(int(rank)))  # Rank 0 returns while the others are still writing.
        shard.write(rank)
    if option is None:
        os.symlink("/missing", f"{directory}/broken-{rank}")
    variables = [os.environ.get(name) for name in ("FFD_GPU_COUNT", "A", "B", "C")]
    return [value, option, variables, sorted(map(str, pathlib.Path().glob("*.txt")))]

def consume(data):
    return sorted([path.name, path.read_text()] for path in pathlib.Path(data).iterdir())

def main(value, option):
    return {"seen": produce(os.environ["FFD_ARTIFACT_data"], value, option)}
"""
FLOW = """
import os
from typing import TypedDict
import ffd, work

FIELDS = {fields!r}

class Produced(TypedDict):
    seen: list
    data: ffd.File

{definition}

@ffd.task
def consume(data: ffd.File) -> list:
    return work.consume(data)

@ffd.workflow
def flow(n: int = 3, name: str = "a/b", {option}):
    consume.step(produce.options(**{overrides!r}).step({argument}, option).data)
"""
FUNCTION = """def produce(value, option) -> Produced:
    directory = os.path.expandvars({place!r})
    return {{"seen": work.produce(directory, value, option), "data": ffd.File(directory)}}"""


class Forms(NamedTuple):
    python: str
    yaml: dict[str, Any]


def generate(seed: int, shared: str) -> Forms:
    rng = random.Random(seed)
    fields, overrides = ({key: rng.choice(each) for key, each in FIELDS.items() if rng.random() < 0.7} for _ in "ab")
    argument = ARGUMENTS[seed % len(ARGUMENTS)]
    # A refusal would hide a wrong result, so the first seeds use the plainest signature and definition.
    option, definition = (each[0] if seed < len(ARGUMENTS) else rng.choice(each) for each in (OPTIONS, DEFINITIONS))
    function = FUNCTION.format(place=PLACES[seed % len(PLACES)].format(shared=shared))
    definition = definition.format(function=function)
    python = FLOW.format(
        fields=fields, overrides=overrides, definition=definition, option=option[0], argument=argument[0]
    )
    produce = {
        "call": "work:main",
        "with": {"value": argument[1], "option": "${{ params.option }}"},
        "outputs": {"seen": "json"},
        "artifacts": {"data": {"path": "out", "store": True}},
    }
    consume = {
        "call": "work:consume",
        "with": {"data": "data"},
        "inputs": {"data": "${{ tasks.produce.artifacts.data.uri }}"},
        "outputs": {"result": "json"},
        "gang": 1,
        "resources": {"gpus": 0},
    }
    tasks = {"produce": produce | overrides, "consume": consume}
    params = {"n": 3, "name": "a/b", "option": option[1]}
    return Forms(python, {"name": "flow", "code": ".", "params": params, "defaults": fields, "tasks": tasks})


def write(forms: Forms, directory) -> None:
    directory.mkdir(exist_ok=True)
    (directory / "work.py").write_text(WORK)
    (directory / "flow.py").write_text(forms.python)


@pytest.mark.full
def test_both_forms_compile_to_the_same_fields(tmp_path):
    """Compare in a new process, because building a workflow scans the heap, which is huge in a long test session."""
    subprocess.run(
        [sys.executable, "-m", "differential.test_python_equivalence", tmp_path],
        cwd=Path(__file__).parents[1],
        check=True,
    )


def compare_fields(directory: Path) -> None:
    sys.path.insert(0, str(directory))
    for seed in range(200):
        forms = generate(seed, "/shared")
        write(forms, directory)
        variables = {"__name__": "flow", "__file__": str(directory / "flow.py")}
        exec(compile(forms.python, variables["__file__"], "exec", dont_inherit=True), variables)  # noqa: S102
        documents = (variables["flow"].document(), forms.yaml)
        built, written = (compile_source(json.dumps(document).encode()) for document in documents)
        assert built.faults == written.faults == (), seed
        assert built.spec.params == written.spec.params, seed
        assert comparable(built.spec.tasks[0]) == comparable(written.spec.tasks[0]), seed


def comparable(task):
    """Leave out what names the function, its arguments and its artifact, which the runs compare."""
    env = {name: value for name, value in task.env.items() if not name.startswith("FFD_")}
    return replace(task, line=0, function="", argv=(), with_={}, env=env)


@pytest.mark.ci_cases(1)
@effort.each_seed(range(3), fresh=8)
def test_both_forms_give_the_same_results(runner, tmp_path, seed):
    forms, root = generate(seed, str(tmp_path / "shared")), tmp_path / "code"
    write(forms, root)
    python = os.environ.get("FFD_DAEMON_PYTHON", sys.executable)
    subprocess.run([python, "-m", "ffd.sdk._authoring.main", "flow.py", "", "../flow.json"], cwd=root, check=True)
    workflows = []
    for source in ((tmp_path / "flow.json").read_bytes(), json.dumps(forms.yaml).encode()):
        submission = Submission(source=source, no_cache=True)
        submission, _ = runner.portal.call(with_snapshot, runner.client, submission, str(root))
        workflows.append(str(runner.portal.call(runner.client.submit_one, submission).workflow))
    built, written = map(runner.results, workflows)
    assert written.state == "succeeded", written.causes
    assert built == written, built.causes


if __name__ == "__main__":
    compare_fields(Path(sys.argv[1]))
