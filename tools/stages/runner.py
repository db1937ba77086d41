"""Run the stages of a plan, record their progress, and rerun the tests that may have failed by chance.

    Stage("image", ..., in_background=True, provides={"FFD_IMAGE": ...})
    Stage("slow", ...)
    Stage("servers", ..., after=("image",))

Stages start in order. Here, `image` and `slow` run together. `servers` starts when both have ended, and gets
$FFD_IMAGE if the build succeeded. A background stage that exits with EX_UNAVAILABLE is skipped, and its output is the
reason. The run continues after a failure, unless the failed stage is a gate.
"""

import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec
from pytest import ExitCode

from tools.stages.progress import StageProgress
from tools.stages.results import FINAL_CHECK_FAILED, MAX_FLAKY, Failure, Result, list_failures

RERUNS = 2
NESTED_RESULTS = "FFD_STAGE_RESULTS"  # A stage that runs a plan of its own writes the results to this file.
NESTED_PROGRESS = "FFD_STAGE_PROGRESS"  # It keeps that plan's progress in this directory.


@dataclass(frozen=True)
class Stage:
    name: str
    command: Sequence[str]
    tests: Sequence[str] | None = None  # If the command runs pytest, the paths to append. A rerun replaces them.
    may_be_empty: bool = False  # whether pytest may select no test
    in_background: bool = False
    takes_turns: bool = False  # whether it starts only when the earlier stages with this flag have ended
    is_gate: bool = False  # whether a failure keeps all further stages from starting
    always_runs: bool = False  # whether a continued run repeats it even if it has passed
    after: Sequence[str] = ()  # earlier stages that must end first, whatever their result
    provides: Mapping[str, str] = field(default_factory=dict)  # variables for later stages, if this one passes


class Runner:
    def __init__(self, reports: Path, progress: Path) -> None:
        self._reports = reports
        self._progress = progress
        self._env = dict(os.environ)
        self._started: dict[str, Future[dict[str, Result]]] = {}
        self._is_stopped = False

    def run(self, stages: Sequence[Stage]) -> dict[str, Result]:
        """Run the stages, and return their results by name."""
        with ThreadPoolExecutor(len(stages) or 1) as threads, ThreadPoolExecutor(1) as queue:
            try:
                for stage in stages:
                    executor = queue if stage.takes_turns else threads
                    self._started[stage.name] = executor.submit(self._run_stage, stage)
                    if not stage.in_background:
                        self._started[stage.name].result()
                return {name: result for future in self._started.values() for name, result in future.result().items()}
            finally:
                self._is_stopped = True  # Ctrl+C ends the running commands, and the waiting ones must not start.

    def _run_stage(self, stage: Stage) -> dict[str, Result]:
        builds = [self._started[name].result() for name in stage.after]
        if self._is_stopped:
            return {}
        print(f"== {stage.name}: {shlex.join([*stage.command, *(stage.tests or ())])}\n", end="", flush=True)
        start_s = time.monotonic()
        progress = StageProgress(self._progress / stage.name)
        progress.set_result(None)
        commit, passed_earlier = progress.commit, progress.passed_tests()
        results = self._execute(replace(stage, may_be_empty=stage.may_be_empty or bool(passed_earlier)), progress)
        result = results[stage.name]
        candidates = [test for test, failure in result.failures.items() if failure.may_rerun]
        if len(candidates) <= MAX_FLAKY:  # Otherwise, the run fails whatever the reruns show.
            for test in candidates:
                if all(not self._is_stopped and self._passes_alone(stage, test) for _ in range(RERUNS)):
                    result.flaky[test] = self._keep_report(stage, test, result.failures.pop(test), commit)
                    progress.add_passed(test, commit)
        result.commit, result.elapsed_s = commit, time.monotonic() - start_s

        if result.status == "passed":
            self._env |= stage.provides
        # The tests that need a failed build are skipped, and must run when it is repaired.
        has_tests_left = bool(result.skips) and any(map(list_failures, builds))
        if result.status != "FAILED" and not has_tests_left:
            progress.set_result(result)
        elif FINAL_CHECK_FAILED in result.errors and not self._is_stopped:
            progress.replace_passed(passed_earlier)  # Any test of this session can be the cause.
        lines = [f"\n== {stage.name}: {result.status} in {result.elapsed_s:.0f} s", *list_failures(results)]
        print("\n".join([*lines, *(f"FLAKY {test}: see {path}" for test, path in result.flaky.items())]), flush=True)
        if stage.is_gate and result.status == "FAILED":
            print(f"== {stage.name} failed, so no further stage starts", flush=True)
            self._is_stopped = True
        return results

    def _execute(self, stage: Stage, progress: StageProgress | None = None) -> dict[str, Result]:
        """Run a stage's command once. Return its result, and those of its own stages if it runs a plan."""
        with tempfile.TemporaryDirectory(prefix="ffd-stage-") as directory:
            record, nested, log = (Path(directory, name) for name in ("record", "nested", "log"))
            if stage.tests is None:
                env = self._env | {NESTED_RESULTS: str(nested), NESTED_PROGRESS: str(self._progress / stage.name)}
            else:
                env = dict(self._env)
                options = ["-p", "tools.stages.recorder", f"--record={record}"]
                if progress:
                    options += ["-p", "tools.stages.remaining_tests", f"--progress={progress.directory}"]
                    options += [f"--runner-pid={os.getpid()}"]
                    env.setdefault("FFD_TEST_SEED", str(progress.seed()))
                env["PYTEST_ADDOPTS"] = f"{env.get('PYTEST_ADDOPTS', '')} {shlex.join(options)}"
            with log.open("w") as file:  # not a pipe, which a leftover process would keep open
                streams = {"stdout": file, "stderr": file} if stage.in_background else {}
                command = [*stage.command, *(stage.tests or ())]
                code = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, check=False, **streams).returncode
            output = log.read_text(errors="replace")
            result = msgspec.json.decode(record.read_bytes(), type=Result) if record.exists() else Result()
            inner = msgspec.json.decode(nested.read_bytes(), type=dict[str, Result]) if nested.exists() else {}

        if code and output:
            print(f"\n== {stage.name}: output\n{output}", flush=True)
        is_empty = code == ExitCode.NO_TESTS_COLLECTED and stage.may_be_empty
        if code == os.EX_UNAVAILABLE and stage.in_background and not result.durations_s:
            result.is_skipped, result.skips = True, [f"{stage.name}: {output.rpartition('dev: ')[2][-500:]}"]
        elif code and not is_empty and not (code == ExitCode.TESTS_FAILED and result.failures):
            result.errors.append(f"the command exited with code {code}")
        elif stage.tests is not None and not is_empty and not result.durations_s:
            result.errors.append("pytest recorded no test")
        return {stage.name: result} | {f"{stage.name}/{name}": value for name, value in inner.items()}

    def _passes_alone(self, stage: Stage, test: str) -> bool:
        print(f"== {stage.name}: rerunning {test}", flush=True)
        result = self._execute(replace(stage, tests=["-n", "0", test]))[stage.name]
        return result.status == "passed" and result.passed_count == 1

    def _keep_report(self, stage: Stage, test: str, failure: Failure, commit: str) -> str:
        self._reports.mkdir(parents=True, exist_ok=True)
        now = time.strftime("%Y-%m-%dT%H%M%S")
        with tempfile.NamedTemporaryFile("w", dir=self._reports, prefix=f"{now}-", suffix=".txt", delete=False) as file:
            file.write(f"FLAKY {test}\n{now}, stage {stage.name}, commit {commit}\n{failure.traceback}{failure.logs}\n")
        return file.name
