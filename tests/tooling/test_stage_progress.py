"""A continued run repeats exactly what has not passed, and never turns a failure into a pass."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tools.stages import __main__ as command
from tools.stages import plans
from tools.stages.progress import StageProgress
from tools.stages.runner import Stage
from tools.steps import REPOSITORY

# Each test adds its name to the file `ran`. The file `fault` says what happens to test `b`.
TESTS = """
import os, pathlib, signal, pytest

FAULT = pathlib.Path("fault").read_text()

@pytest.fixture(autouse=True)
def teardown(name):
    yield
    assert (name, FAULT) != ("b", "teardown")

@pytest.mark.parametrize("seed", [os.environ["FFD_TEST_SEED"]])
@pytest.mark.parametrize("name", "abc")
def test_it(name, seed):
    with open("ran", "a") as file:
        print(name, file=file)
    assert (name, FAULT) != ("b", "call")
    if name == "b" and FAULT.startswith("SIG"):
        signal.raise_signal(signal.Signals[FAULT])
"""
FINAL_CHECK = """
def pytest_sessionfinish(session):
    if open("fault").read() == "final check":
        session.exitstatus = 1
"""


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Provide a function that runs a command with the given plan, and returns its exit code and what ran."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(REPOSITORY))
    monkeypatch.delenv("FFD_TEST_SEED", raising=False)
    monkeypatch.setattr(command, "PROGRESS", tmp_path / "progress")
    monkeypatch.setattr(command, "REPORTS", tmp_path / "reports")

    def run(stages: list[Stage], arguments: str, fault: str = "") -> tuple[int, str]:
        monkeypatch.setattr(plans, "CI", stages)
        monkeypatch.setattr(plans, "full", lambda paths: stages)
        Path("fault").write_text(fault)
        Path("ran").write_text("")
        return command.main(arguments.split()), " ".join(Path("ran").read_text().split())

    return run


def step(name: str, **options) -> Stage:
    return Stage(name, ["sh", "-c", f'echo {name} >>ran; [ "$(cat fault)" != {name} ]'], **options)


def reporting(name: str, result: dict[str, object], **options) -> Stage:
    """Return a step that records `result` as pytest would."""
    script = f'echo {name} >>ran; path=${{PYTEST_ADDOPTS##*--record=}}; echo "$0" >"${{path%% -p *}}"'
    return Stage(name, ["sh", "-c", script, json.dumps({"durations_s": {"a": 1}} | result)], [], **options)


def commit() -> str:
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com"]
    env = os.environ | {"GIT_CONFIG_GLOBAL": os.devnull}
    subprocess.run([*git, "init", "-q"], check=True, env=env)
    subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", "change"], check=True, env=env)
    return subprocess.check_output([*git, "rev-parse", "--short", "HEAD"], text=True).strip()


def test_ci_stops_when_the_quick_tests_fail(run) -> None:
    assert [stage.command for stage in plans.CI if stage.is_gate] == [["./dev", "test", "--all"]]
    stages = [step("first"), step("test", is_gate=True), step("slow"), step("docs", in_background=True)]
    assert run(stages, "ci", fault="test") == (1, "first test")
    assert run(stages, "ci --failed") == (0, "test slow docs")


def test_a_failed_stage_is_repeated_with_its_builds(run) -> None:
    stages = [step("image"), step("slow"), step("servers", after=["image"])]
    for _ in range(2):
        assert run(stages, "ci", fault="servers") == (1, "image slow servers")
    assert run(stages, "ci --failed", fault="servers") == (1, "image servers")
    assert run(stages, "ci --failed", fault="image") == (1, "image servers")
    assert run(stages, "ci --failed") == (0, "image")
    assert run(stages, "ci --failed") == (0, "")


@pytest.mark.parametrize("code", [1, os.EX_UNAVAILABLE])
def test_tests_that_lacked_a_build_run_when_it_is_repaired(run, code: int) -> None:
    broken = Stage("binary", ["sh", "-c", f"exit {code}"], in_background=True)
    servers = reporting("servers", {"skips": ["not built"]}, after=["binary"])
    assert run([broken, servers], "full") == (int(code == 1), "servers")
    assert run([step("binary"), servers], "full --failed") == (0, "binary servers")
    assert run([step("binary"), servers], "full --failed") == (0, "")


def test_the_static_checks_see_every_fix(run) -> None:
    assert all(stage.always_runs for stage in plans.TEST if stage.tests is None)
    assert all(stage.always_runs for stage in plans.CI if stage.is_gate)
    stages = [step("shell", always_runs=True), step("slow")]
    assert run(stages, "ci", fault="slow") == (1, "shell slow")
    assert run(stages, "ci --failed", fault="shell") == (1, "shell slow")


def test_too_many_flaky_tests_fail_a_run_in_parts_and_are_repeated(run) -> None:
    flaky = {"flaky": {"a": "report", "b": "report"}}
    stages = [reporting("core", flaky), step("floors"), reporting("servers", flaky)]
    assert run(stages, "full --stage core") == (0, "core")
    progress = StageProgress(next(Path("progress").glob("*/core")))
    progress.replace_passed(dict.fromkeys("abc", "1"))
    assert run(stages, "full") == (1, "floors servers")
    assert list(progress.passed_tests()) == ["c"]
    assert run([step(stage.name) for stage in stages], "full") == (0, "core servers")


@pytest.mark.slow
def test_pytest_stops_when_the_runner_has_ended(run) -> None:
    with subprocess.Popen(["true"]) as ended:
        stage = Stage("tests", [sys.executable, "-m", "pytest", f"--runner-pid={ended.pid}"], ["."])
    Path("pytest.ini").touch()
    Path("test_it.py").write_text(TESTS)
    assert run([stage], "full") == (1, "a")


@pytest.mark.full
def test_failing_examples_are_saved_on_a_ci_machine(run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CI", "true")
    monkeypatch.setenv("PYTHONPATH", f"{REPOSITORY}:{REPOSITORY / 'tests'}")
    Path("pytest.ini").touch()
    Path("test_it.py").write_text("from hypothesis import settings\ndef test_it(): assert settings().database")
    stage = Stage("tests", [sys.executable, "-m", "pytest", "-p", "support.effort", "--effort=full"], ["."])
    assert run([stage], "full") == (0, "")


def test_only_a_restart_discards_an_unfinished_full_run(run) -> None:
    stages = [step("core"), step("floors"), step("servers")]
    assert run(stages, "full --stage core") == (0, "core")
    assert run(stages, "full", fault="servers") == (1, "floors servers")
    assert run(stages, "full --restart", fault="servers") == (1, "core floors servers")
    assert run(stages, "full --status") == (0, "")
    for other in ("ci", "full .", "full ."):
        assert run(stages, other, fault="core") == (1, "core floors servers")
    assert run(stages, "full") == (0, "servers")
    assert run(stages, "full") == (0, "core floors servers")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "workers", "left"),
    [
        ("call", 1, "b"),
        ("SIGKILL", 0, "b c"),
        ("final check", 0, "a b c"),
        pytest.param("teardown", 0, "b", marks=pytest.mark.full),
        pytest.param("SIGINT", 0, "b c", marks=pytest.mark.full),
        pytest.param("SIGKILL", 1, "b", marks=pytest.mark.full),
    ],
)
def test_a_stage_continues_with_the_tests_that_are_left(run, capsys, fault: str, workers: int, left: str) -> None:
    Path("pytest.ini").touch()
    Path("test_it.py").write_text(TESTS)
    Path("conftest.py").write_text(FINAL_CHECK)
    stages = [Stage("tests", [sys.executable, "-m", "pytest", "-p", "xdist.plugin", f"-n{workers}"], ["."])]
    first = commit()
    assert run(stages, "full", fault)[0] == 1
    second = commit()
    assert run(stages, "full") == (0, left)
    assert run(stages, "full --status") == (0, "")
    count, output = len(left.split()), capsys.readouterr().out
    assert f"left: {count} in test_it.py" in output
    earlier = f"{3 - count} passed on {first}, " if count < 3 else ""
    assert f"done: {earlier}{count} passed on {second}\n" in output


def test_progress_that_was_cut_off_loses_only_its_last_test(tmp_path: Path) -> None:
    progress = StageProgress(tmp_path)
    progress.add_passed("a", "1")
    progress.add_passed("b", "1")
    os.truncate(tmp_path / "passed", (tmp_path / "passed").stat().st_size - 2)
    (tmp_path / "result").write_text("{")
    progress.add_passed("c", "2")
    assert progress.passed_tests() == {"a": "1", "c": "2"}
    assert progress.result() is None
