"""A pytest plugin that leaves the costliest of the fast tests to CI, so that `./dev test` ends sooner.

`--measure-costs` updates tests/costly.json, and `--skip-costly` skips what that file lists:

* `tests` has the CPU seconds of each test that takes more than LIMIT_S. If all cases of a `safety` function are listed,
  the cheapest case still runs.
* `slow_files` has the checksum of each file that contains only `slow` tests. Such a file is not even imported. After an
  edit, its checksum differs, so a fast test that you add to the file does run.

An outdated list loses no test, because CI runs all fast tests in plain Python.
"""

import resource
import zlib
from collections import Counter, defaultdict
from collections.abc import Generator
from pathlib import Path

import msgspec
import pytest

LIST = "tests/costly.json"
LIMIT_S = 0.05


class Costs(msgspec.Struct):
    slow_files: dict[str, int] = {}
    tests: dict[str, float] = {}


def read_costs(root: Path) -> Costs:
    path = root / LIST
    return msgspec.json.decode(path.read_bytes(), type=Costs) if path.exists() else Costs()


def write_costs(root: Path, costs: Costs) -> None:
    (root / LIST).write_bytes(msgspec.json.format(msgspec.json.encode(costs, order="sorted")) + b"\n")


def checksum(path: Path) -> int:
    return zlib.crc32(path.read_bytes())


def used_cpu_s() -> float:
    """Return the CPU time of this process and its ended children. Unlike wall time, it hardly depends on the load."""
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--skip-costly", action="store_true", help=f"skip the tests that {LIST} lists")
    parser.addoption("--measure-costs", action="store_true", help=f"update {LIST}")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("skip_costly"):
        config.pluginmanager.register(Skipper(config.rootpath))
    if config.getoption("measure_costs"):
        config.pluginmanager.register(Meter(config))


class Skipper:
    def __init__(self, root: Path) -> None:
        costs = read_costs(root)
        self._cpu_s = costs.tests
        self._slow_files = {root / name: value for name, value in costs.slow_files.items()}

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        if collection_path in self._slow_files and self._slow_files[collection_path] == checksum(collection_path):
            return True
        return None  # False would overrule pytest's own reasons to ignore a path.

    @pytest.hookimpl(trylast=True)  # after `-m` has selected the tests
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        safety_cases = defaultdict(list)
        for item in items:
            if item.get_closest_marker("safety"):
                safety_cases[item.nodeid.partition("[")[0]].append(item.nodeid)
        cheapest = {min(cases, key=lambda case: self._cpu_s.get(case, 0)) for cases in safety_cases.values()}
        skipped = self._cpu_s.keys() - cheapest
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in skipped])
        items[:] = [item for item in items if item.nodeid not in skipped]


class Meter:
    """Updates the list. A test that does not run keeps its entry, so a run of one directory updates only that part."""

    def __init__(self, config: pytest.Config) -> None:
        self._root = config.rootpath
        self._worker = getattr(config, "workerinput", {}).get("workerid")
        self._cpu_s: Counter[str] = Counter()
        self._last_s = 0.0

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None]:
        """List the slow files, and forget the tests that no longer exist."""
        collected = list(items)  # before `-m` removes the slow tests
        yield
        if self._worker not in (None, "gw0"):
            return
        files = {file_of(item.nodeid) for item in collected}
        fast_tests = {item.nodeid for item in collected if not item.get_closest_marker("slow")}
        costs = read_costs(self._root)

        def is_elsewhere(name: str) -> bool:
            return name not in files and (self._root / name).exists()

        costs.tests = {test: s for test, s in costs.tests.items() if test in fast_tests or is_elsewhere(file_of(test))}
        costs.slow_files = {name: value for name, value in costs.slow_files.items() if is_elsewhere(name)}
        costs.slow_files |= {name: checksum(self._root / name) for name in files - set(map(file_of, fast_tests))}
        write_costs(self._root, costs)

    def pytest_runtest_logstart(self) -> None:
        self._last_s = used_cpu_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Add the CPU time to the report, which a worker sends to the main process."""
        report = yield
        now_s = used_cpu_s()
        report.cpu_s, self._last_s = now_s - self._last_s, now_s
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._cpu_s[report.nodeid] += getattr(report, "cpu_s", 0)  # The report of a crashed worker has none.

    def pytest_sessionfinish(self) -> None:
        if self._worker is None:
            costs = read_costs(self._root)
            measured = costs.tests | {test: round(cpu_s, 2) for test, cpu_s in self._cpu_s.items()}
            costs.tests = {test: cpu_s for test, cpu_s in measured.items() if cpu_s > LIMIT_S}
            write_costs(self._root, costs)


def file_of(test: str) -> str:
    return test.partition("::")[0]
