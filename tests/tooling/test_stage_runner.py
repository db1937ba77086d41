"""The stage runner reruns only what may fail by chance, and never turns another failure into a pass."""

import sys
import tomllib
from pathlib import Path

import pytest

from tools.stages import plans
from tools.stages.results import UNEXPLAINED, Result, list_failures, summarize
from tools.stages.runner import Runner, Stage
from tools.steps import REPOSITORY

HEADER = """
import os, pathlib, subprocess, pytest

def count_runs(name="runs"):
    with open(name, "a") as file:
        file.write("x")
        return file.tell()
"""
FLAKY = """
@pytest.mark.process
def test_flaky(tmp_path):
    (tmp_path / "daemon.log").write_text("lease " + "lost")
    print("captured", "line")
    assert count_runs() > 1
"""
TIMERS = """
import signal
from support.servers.lifecycle import installed

def record_timer(step):
    with open("timers", "a") as file:
        print(f"{step}={signal.getitimer(signal.ITIMER_REAL)[0] > 0}", file=file)

def install(directory):
    record_timer("install")
    raise OSError("stalled")

def teardown_function(): record_timer("teardown")
def test_first_use(): installed("example", "proof", install)
def test_second_use(): installed("example", "proof", install)
def test_failure(): assert False
"""


@pytest.fixture
def run_tests(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Provide a function that runs a test file as a stage."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", f"{REPOSITORY}:{REPOSITORY / 'tests'}")
    Path("pytest.ini").write_text("[pytest]\nmarkers =\n process\n server\n safety\n scaled")
    Path("conftest.py").write_text("def pytest_addoption(parser): parser.addoption('--effort')")

    def run(source: str, *options: str) -> Result:
        Path("test_it.py").write_text(HEADER + source)
        command = [sys.executable, "-m", "pytest", "-p", "xdist.plugin", f"--basetemp={tmp_path / 'tmp'}", *options]
        return Runner(tmp_path / "reports", tmp_path / "progress").run([Stage("tests", command, ["."])])["tests"]

    return run


def shell(name: str, script: str, **options) -> Stage:
    return Stage(name, ["sh", "-c", script], **options)


@pytest.mark.slow
class TestReruns:
    def test_a_flaky_test_passes_and_leaves_a_report(self, run_tests) -> None:
        result = run_tests(FLAKY, "-n", "1")
        assert result.status == "FLAKY" and not list_failures({"tests": result})
        assert Path("runs").read_text() == "xxx"
        for summary in (summarize({"tests": result}, []), summarize({}, list(Path("reports").iterdir()))):
            for text in ("FLAKY test_it.py::test_flaky", "assert 1 > 1", "lease lost", "captured line"):
                assert text in summary

    @pytest.mark.ci_cases(1)
    @pytest.mark.parametrize("markers", [[], ["server", "safety"], ["process", "scaled"]])
    def test_deterministic_safety_and_random_tests_run_once(self, run_tests, markers: list[str]) -> None:
        decorators = "\n".join(f"@pytest.mark.{marker}" for marker in markers)
        assert run_tests(FLAKY.replace("@pytest.mark.process", decorators), "--effort=full").status == "FAILED"
        assert Path("runs").read_text() == "x"

    @pytest.mark.full
    @pytest.mark.parametrize("condition", ["== 2", "> 1 and pytest.skip('no server')"])
    def test_both_reruns_must_pass(self, run_tests, condition: str) -> None:
        assert list(run_tests(FLAKY.replace("> 1", condition)).failures) == ["test_it.py::test_flaky"]

    @pytest.mark.full
    @pytest.mark.parametrize("workers", ["0", "1"])
    def test_a_crash_fails(self, run_tests, workers: str) -> None:
        assert run_tests(FLAKY.replace("> 1", "> 1 or os._exit(0)"), "-n", workers).status == "FAILED"

    @pytest.mark.full
    def test_a_flaky_test_does_not_hide_a_collection_error(self, run_tests) -> None:
        Path("test_broken.py").write_text("import missing")
        result = run_tests(FLAKY, "-n", "1")
        assert result.flaky and result.errors == ["cannot collect test_broken.py"]

    @pytest.mark.full
    @pytest.mark.skipif(sys.platform != "linux", reason="finding leftover processes needs Linux")
    def test_a_flaky_test_does_not_hide_a_leftover_process(self, run_tests) -> None:
        leak = "from support import leftover_processes\nleftover_processes.EXIT_S = 0\n"
        leak += "def test_leak(): subprocess.Popen(['sleep', '60'])\n"
        result = run_tests(leak + FLAKY, "-p", "support.leftover_processes")
        assert result.flaky and "leftover processes" in list_failures({"tests": result})[0]

    @pytest.mark.full
    def test_a_stage_without_tests_fails(self, run_tests) -> None:
        assert run_tests("").status == "FAILED"

    @pytest.mark.full
    def test_the_summary_names_a_missing_server(self, run_tests) -> None:
        result = run_tests("def test_sink(): pytest.skip('cannot install kafka')", "-n", "1")
        assert "1 x  cannot install kafka" in summarize({"tests": result}, [])


@pytest.mark.full
def test_a_crashing_server_test_runs_once(run_tests) -> None:
    options = plans.SERVERS.removeprefix("./dev test").split()
    assert run_tests("def test_crash(): os._exit(count_runs())", *options, "-n", "1").status == "FAILED"
    assert Path("runs").read_text() == "x"


@pytest.mark.full
def test_the_timer_runs_after_a_failure_but_not_during_an_installation(run_tests, monkeypatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    result = run_tests(TIMERS, "-p", "pytest_timeout", "-p", "support.timeouts", "--timeout=600")
    assert Path("timers").read_text().split() == ["install=False", "teardown=True", "teardown=True", "teardown=True"]
    assert result.skips == ["cannot install example: stalled"] * 2


def test_every_stage_runs_and_only_successful_builds_are_used(tmp_path: Path) -> None:
    stages = [
        shell("broken", "exit 1", provides={"BROKEN": "1"}),
        shell("missing", "echo dev: no compiler; exit 69", in_background=True, provides={"MISSING": "1"}),
        shell("built", "true", in_background=True, provides={"BUILT": "1"}),
        shell("user", '[ "$BROKEN,$MISSING,$BUILT" = ,,1 ]', after=["missing", "built"]),
    ]
    results = Runner(tmp_path, tmp_path).run(stages)
    assert [result.status for result in results.values()] == ["FAILED", "skipped", "passed", "passed"]
    assert list_failures(results) == ["FAILED broken: the command exited with code 1"]
    assert "missing: no compiler" in summarize(results, [])


def test_stages_take_turns_beside_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    wait_for_other = "timeout 60 sh -c 'until [ -e order ]; do sleep 0.01; done'"
    stages = [
        shell("first", f"{wait_for_other}; echo first >>order; exit 1", in_background=True, takes_turns=True),
        shell("second", "echo second >>order", in_background=True, takes_turns=True),
        shell("other", "echo other >>order"),
    ]
    Runner(tmp_path, tmp_path).run(stages)
    assert Path("order").read_text().split() == ["other", "first", "second"]


@pytest.mark.parametrize(("count", "fails"), [(2, False), (3, True)])
def test_more_than_three_flaky_tests_fail_the_run(tmp_path: Path, count: int, fails: bool) -> None:
    """One of them is in a nested plan, as `./dev test` is in CI."""
    nested = shell("test", """echo '{"pytest": {"flaky": {"test": "report"}}}' >"$FFD_STAGE_RESULTS" """)
    results = Runner(tmp_path, tmp_path).run([nested]) | {
        str(index): Result(flaky={"test": "report"}) for index in range(count)
    }
    assert bool(list_failures(results)) == fails


@pytest.mark.parametrize("stages", [plans.CI, plans.full([]), plans.full(["tests/kubernetes"])])
def test_a_stage_waits_only_for_earlier_ones(stages: list[Stage]) -> None:
    for index, stage in enumerate(stages):
        assert set(stage.after) <= {earlier.name for earlier in stages[:index]}


def test_only_ci_compiles_without_optimization() -> None:
    assert [stage.name for stage in plans.CI if "-O0" in stage.command] == ["wheel", "compiled"]
    assert not [stage.name for stage in plans.full([]) if "-O0" in stage.command]


def test_a_partial_run_has_only_the_builds_that_it_needs() -> None:
    assert [stage.name for stage in plans.select(plans.CI, ["compiled"])] == ["wheel", "compiled"]
    assert plans.KUEUE in plans.full([str(REPOSITORY / "tests/kubernetes")])
    assert plans.KUEUE not in plans.full([str(REPOSITORY / "tests/core")])


@pytest.mark.parametrize("name", ["full", "servers", "floors", "image", "binary"])
def test_a_full_run_installs_the_packages_that_a_new_machine_lacks(name: str) -> None:
    assert plans.PACKAGES in plans.select(plans.full([]), [name])


def test_at_most_five_existing_tests_are_unexplained() -> None:
    unexplained = tomllib.loads(UNEXPLAINED.read_text())
    assert len(unexplained) <= 5
    for test, notes in unexplained.items():
        path, *_, name = test.partition("[")[0].split("::")
        assert notes and f"def {name}(" in (REPOSITORY / path).read_text()
