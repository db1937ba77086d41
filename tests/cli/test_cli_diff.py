"""`ffd diff` on a real daemon: repeats, confidential values, unfinished runs, and runs of an earlier release."""

import re
import subprocess
import sys
from contextlib import chdir

import pytest
from support.cli.workstation import workstation
from support.e2e.releases import install, unpack_release
from support.python_envs.tiny_wheels import publish
from support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.slow]

TRAIN = """code: .
params: {lr: 0.1}
tasks:
  prepare: {run: cp data.txt out.txt, cache: true, artifacts: {table: {path: out.txt, store: true}}}
  fit:
    run: echo ${{ params.lr }} > model
    resources: {gpus: 1}
    inputs: {in.txt: '${{ tasks.prepare.artifacts.table.uri }}'}
    artifacts: {model: {path: model, store: true}}
  score: {run: cat model, inputs: {model: '${{ tasks.fit.artifacts.model.uri }}'}}
"""
LOCKED = """code: .
params: {lr: 0.1}
tasks:
  fit: {run: python -c 'import tokens', python: {requirements: [tokens]}, env: {UV_INDEX_URL: '$INDEX'}}
"""
LOCKED_FLOW = """import ffd

@ffd.task(python={"requirements": ["tokens"]}, env={"UV_INDEX_URL": "$INDEX"})
def fit(lr: float) -> float:
    return lr

@ffd.workflow
def main(lr: float = 0.1) -> float:
    return fit.step(lr)
"""
FLOW = """import ffd

@ffd.task
def fit(data: ffd.File, lr: float) -> float:
    return len(open(data).read()) * lr

@ffd.workflow
def main(data: ffd.File = "data.txt", lr: float = 0.1) -> float:
    return fit.step(data, lr)
"""


@pytest.fixture
def machine(home):
    with workstation(home) as machine:
        (machine.work / "data.txt").write_text("1\n")
        (machine.work / "train.yaml").write_text(TRAIN)
        (machine.work / "flow.py").write_text(FLOW)
        yield machine


def finished(machine, *arguments, **options):
    handle = machine.ffd("submit", *arguments, **options).stdout.strip()
    machine.ffd("wait", handle)
    return handle


def named(machine, first, second, section="differences"):
    return [f"{each['kind']} {each['name']}" for each in machine.json("diff", first, second)[section]]


@pytest.mark.full
@pytest.mark.parametrize(
    ("file", "consequences"),
    [("train.yaml", ["input model"]), pytest.param("flow.py", [], marks=pytest.mark.full)],
)
def test_a_repeat_differs_only_in_its_parameter_and_the_consequences(machine, file, consequences):
    machine.ffd("daemon", "start", "--pretend", "1x8:H100")
    first = finished(machine, file)
    (machine.work / "data.txt").write_text("2\n")
    (machine.home / "empty").mkdir()
    repeat = finished(machine, "--from", first, "-p", "lr=0.01", cwd=machine.home / "empty")
    assert named(machine, first, repeat) == ["param lr", *consequences]
    assert "  lr: 0.1 -> 0.01\n" in machine.ffd("diff", first, repeat).stdout


@pytest.mark.full
@pytest.mark.parametrize(
    ("file", "edits"),
    [("locked.yaml", ["definition locked.yaml"]), ("locked.py", ["definition params.lr.default", "file locked.py"])],
)
def test_the_pinned_lock_of_a_repeat_is_no_difference(machine, file, edits):
    index = publish(machine.home / "index", "tokens", "1.0")
    text = (LOCKED if file.endswith(".yaml") else LOCKED_FLOW).replace("$INDEX", index)
    (machine.work / file).write_text(text)
    machine.ffd("daemon", "start")
    first = finished(machine, file)
    publish(machine.home / "index", "tokens", "2.0")

    repeat = finished(machine, "--from", first, "-p", "lr=0.01")
    assert named(machine, first, repeat) == ["param lr"]
    assert "package packages" not in named(machine, first, repeat, "unknown")

    (machine.work / file).write_text(text.replace("0.1", "0.01"))
    newer = finished(machine, "--no-cache", file)
    assert named(machine, repeat, newer) == [*edits, "package tokens"]


@pytest.mark.safety
def test_nothing_tells_whether_a_secret_or_an_inherited_variable_changed(machine):
    job = ("--name", "uses", "--secret", "KEY=api/key", "--", "sh", "-c", "printenv; exit 1")
    machine.ffd("daemon", "start")
    for value in ("hidden-one", "hidden-one", "hidden-two"):
        machine.ffd("secret", "set", "api/key", input=f"{value}-secret")
        machine.env["MY_TOKEN"] = f"{value}-variable"
        machine.ffd("submit", "--wait", *job, code=1)
    assert "MY_TOKEN=***" in machine.ffd("logs", "uses.3").stdout

    for form in ("json", "text"):
        equal, changed = (machine.ffd("diff", "uses.1", run, "-o", form).stdout for run in ("uses.2", "uses.3"))
        assert changed.replace("uses.3", "uses.2").replace('"id": 3', '"id": 2') == equal
        assert "hidden" not in changed and "MY_TOKEN" not in changed
        assert "inherited variables" in changed and "secrets' values" in changed


@pytest.mark.full
def test_an_unfinished_run_is_compared_as_far_as_it_has_got(machine):
    text = "params: {wait: 0}\ntasks:\n  a: {run: 'sleep ${{ params.wait }}', resources: {gpus: 1}}\n"
    (machine.work / "slow.yaml").write_text(text + "  b: {run: 'true', needs: [a]}\n")
    machine.ffd("daemon", "start", "--pretend", "1x8:H100")
    finished(machine, "slow.yaml")
    machine.ffd("submit", "slow.yaml", "-p", "wait=600")
    eventually(lambda: machine.json("get", "slow.2/a")["state"] == "running")
    assert named(machine, "slow.1", "slow.2") == ["param wait"]
    text = machine.ffd("diff", "slow.1", "slow.2").stdout
    assert "later attempts: slow.2 has not ended" in text and "GPU model" not in text


@pytest.mark.full
def test_runs_of_0_9_are_compared_as_far_as_possible(machine):
    with chdir(machine.home):
        install(unpack_release("0.9.0", machine.home / "release"))
    env = machine.env | {"PYTHONPATH": str(machine.home / "site"), "PYTHONDONTWRITEBYTECODE": ""}

    def old(*words):
        subprocess.run([sys.executable, "-m", "ffd.cli.main", *words], env=env, check=True)

    (machine.work / "train.yaml").write_text(f"fail_fast: true\n{TRAIN}")
    old("daemon", "start", "--pretend", "1x8:H100")
    old("submit", "train.yaml", "--wait")
    old("submit", "train.yaml", "--wait", "-p", "lr=0.01")
    old("submit", "--wait", "--name", "job", "--", "true")
    old("submit", "flow.py", "--wait")
    old("daemon", "stop")

    machine.ffd("daemon", "start", "--pretend", "1x8:H100")
    assert named(machine, "train.1", "train.2") == ["param lr", "input model"]
    assert named(machine, "train.1", finished(machine, "train.yaml")) == []
    text = machine.ffd("diff", "train.1", "train.3").stdout
    assert "train.1 is from before ffd 0.10.0" in text and "GPU model in fit: ffd did not record it for train.1" in text
    assert "ffd found no difference in what it could compare" in text
    job = finished(machine, "--name", "job", "--", "true")
    changed_default = "definition fail_fast"  # The old runs had it without asking for it.
    assert named(machine, "job.1", job) == ["definition tasks.main.env.PYTHONPATH", changed_default]  # `old` sets it.
    assert named(machine, "main.1", finished(machine, "flow.py", "-p", "lr=0.5")) == ["param lr", changed_default]


def test_earlier_code_has_the_name_that_describe_gives_it(machine):
    (machine.work / "check.yaml").write_text("code: .\ntasks:\n  check: {run: grep 2 data.txt}\n")
    machine.ffd("daemon", "start")
    machine.ffd("submit", "--wait", "check.yaml", code=1)
    (machine.work / "data.txt").write_text("2\n")
    machine.ffd("retry", "check.1", "--wait", "--with", "check.yaml", "--yes")
    second = finished(machine, "check.yaml")

    (snapshot,) = re.findall(r"^  1 +([0-9a-f]{12})$", machine.ffd("describe", "check.1/check").stdout, re.MULTILINE)
    assert f"earlier version in check: 1 (code {snapshot})" in machine.ffd("diff", "check.1", second).stdout
