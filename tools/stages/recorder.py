"""A pytest plugin that writes a session's results to the file named by `--record`, for the stage runner.

It also prints each failure at once. pytest does so only when the session ends, which can be half an hour later.
"""

import os
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from tools.stages.results import FINAL_CHECK_FAILED, Failure, Result

LOG_PATTERNS = ("*.log", "*/*.log", "*/*/*.log")
LOGS_COUNT, LOG_BYTES = 5, 20_000


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record", type=Path, help="write the results to this JSON file")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config))


def pytest_collection_finish() -> None:
    os.environ.pop("PYTEST_ADDOPTS", None)  # A test that starts pytest must not overwrite the results.


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add what only the worker knows to the report of a failure."""
    report = yield
    if report.failed:
        markers = {marker.name for marker in item.iter_markers()}
        # With fresh seeds, a rerun would not repeat the input that failed.
        is_random = item.config.getoption("effort", None) == "full" and bool(markers & {"scaled", "hypothesis"})
        report.may_rerun = bool(markers & {"process", "server"}) and "safety" not in markers and not is_random
        report.log_files = read_logs(item)
    return report


def read_logs(item: pytest.Item) -> str:
    """Return the ends of the log files in the directories of a test's fixtures, the daemon's first."""
    fixtures = (getattr(item, "funcargs", None) or {}).values()
    values = [*fixtures, *(value for fixture in fixtures for value in getattr(fixture, "__dict__", {}).values())]
    text = ""
    with suppress(OSError):  # The test's processes may still be deleting files.
        directories = [value for value in values if isinstance(value, Path)]
        paths = {path for directory in directories for pattern in LOG_PATTERNS for path in directory.glob(pattern)}
        for path in sorted(filter(Path.is_file, paths), key=lambda path: ("daemon" not in path.name, path))[
            :LOGS_COUNT
        ]:
            with path.open("rb") as log:
                log.seek(max(0, path.stat().st_size - LOG_BYTES))
                text += f"\n--- {path}\n{log.read(LOG_BYTES).decode(errors='replace')}"
    return text


def printable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()


class Recorder:
    def __init__(self, config: pytest.Config) -> None:
        self.config, self.result = config, Result()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        result, test = self.result, report.nodeid
        result.durations_s[test] = result.durations_s.get(test, 0) + report.duration
        if report.failed:
            # The report of a crashed worker has neither attribute.
            failure = result.failures.setdefault(test, Failure(may_rerun=getattr(report, "may_rerun", False)))
            failure.traceback += printable(f"{report.longreprtext}\n")
            failure.logs = printable(getattr(report, "log_files", ""))
            self.config.get_terminal_writer().line(f"\n== {test} failed\n{failure.traceback}")
        elif report.skipped and not hasattr(report, "wasxfail"):
            result.skips.append(printable(report.longrepr[2].removeprefix("Skipped: ")))
        elif report.when == "call":
            result.passed_count += 1
        if report.when == "teardown" and test in result.failures:
            for title, text in report.sections:
                result.failures[test].logs += printable(f"\n--- {title}\n{text[-LOG_BYTES:]}")

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self.result.errors.append(f"cannot collect {report.nodeid}")
        elif report.skipped:
            self.result.skips.append(report.longrepr[2].removeprefix("Skipped: "))

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, error: object) -> None:
        if error:
            self.result.errors.append(f"a worker crashed: {error}")

    @pytest.hookimpl(wrapper=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> Generator[None]:
        # Other plugins fail a session by setting its status. Clear it first, so that a failed test cannot hide that.
        status, session.exitstatus = session.exitstatus, pytest.ExitCode.OK
        yield
        if session.exitstatus:
            self.result.errors.append(FINAL_CHECK_FAILED)
        if session.shouldfail or session.shouldstop:
            self.result.errors.append("pytest stopped before the last test")
        session.exitstatus = session.exitstatus or status
        self.config.getoption("record").write_bytes(msgspec.json.encode(self.result))
