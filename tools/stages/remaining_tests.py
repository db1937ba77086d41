"""A pytest plugin that runs only the tests that a stage has not passed yet, and adds each pass to its progress."""

import os
from pathlib import Path
from typing import Any

import pytest

from tools.stages.progress import StageProgress


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--progress", type=Path, help="the directory with the stage's progress")
    parser.addoption("--runner-pid", type=int, help="stop after the current test if this process has ended")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(RemainingTests(config))


class RemainingTests:
    def __init__(self, config: pytest.Config) -> None:
        self._progress = StageProgress(config.getoption("progress"))
        self._is_worker = hasattr(config, "workerinput")
        # All workers must select the same tests, also one that replaces a crashed worker later.
        self._passed_earlier = config.workerinput["passed"] if self._is_worker else self._progress.passed_tests()
        self._commit = "" if self._is_worker else self._progress.commit
        self._passed_calls: set[str] = set()
        self._runner_pid = config.getoption("runner_pid")

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput["passed"] = self._passed_earlier

    @pytest.hookimpl(trylast=True)  # after `-m` has selected the tests
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        if not self._is_worker or config.workerinput["workerid"] == "gw0":
            self._progress.set_selected(item.nodeid for item in items)
        items[:] = [item for item in items if item.nodeid not in self._passed_earlier]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if self._is_worker or not report.passed:
            return
        if report.when == "call":
            self._passed_calls.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid in self._passed_calls:
            self._progress.add_passed(report.nodeid, self._commit)

    def pytest_runtest_logfinish(self) -> None:
        """Stop if the runner was killed. The session would otherwise run for hours, beside the continued run."""
        if self._runner_pid and not self._is_worker:
            try:
                os.kill(self._runner_pid, 0)
            except OSError:
                pytest.exit("the stage runner has ended")
