"""A pytest plugin that derives each test's tier and timeout from its markers, fixtures and location.

| Marker | Runs in           | Meant for                                                                     |
|--------|-------------------|-------------------------------------------------------------------------------|
| none   | `./dev test`      | Tests under half a CPU second that need no root, server or download           |
| `slow` | CI                | Safety tests, other tests of about a second, and a scenario per real system   |
| `full` | `./dev test-full` | The remaining combinations, long runs and mutation tests                      |

`./dev test` leaves the costliest unmarked tests to CI (tools/stages/costly_tests.py).
pyproject.toml describes the other markers. The plugin deselects nothing, so a test that is named always runs.
"""

import re
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from fnmatch import fnmatch
from functools import cache, wraps

import pytest
from hypothesis import is_hypothesis_test

from ffd.testing import postgres

CI_TIMEOUT_S, FULL_TIMEOUT_S = 600, 3_600
BY_PATH = {
    "*/test_real_*.py": {"server"},
    "tests/backup/*": {"process", "safety"},
    "tests/differential/*": {"process", "safety"},
    "tests/e2e/*": {"process"},
    "tests/oidc/*": {"process", "safety"},
    "tests/postgres/*": {"safety"},
    "tests/tui/*": {"process"},
}
BY_FIXTURE = {"browser": "server", "plane": "server", "s3": "server", "s3_variables": "server"}
# The conformance suites ship with ffd and have no markers. These checks get `safety` wherever they are a parameter.
SAFETY_CHECKS = re.compile(r"_once|adopted|exits_|outputs_come|kill_while|a_repeat_|a_replay_")
IMPLIED = (  # applied in this order
    ("postgres", "server"),
    ("server", "process"),
    ("server", "slow"),
    ("full", "slow"),
    ("long", "slow"),
)
is_quick_test_running = False


def full_except(in_ci: Collection[str], cases: Iterable[str | Callable[..., object]]) -> list[object]:
    """Return `cases` as parameters, marked `full` unless they are named in `in_ci`."""
    named = [(case if isinstance(case, str) else case.__name__, case) for case in cases]
    unknown = set(in_ci) - {name for name, _ in named}
    assert not unknown, f"there are no such cases: {unknown}"
    return [pytest.param(case, marks=() if name in in_ci else pytest.mark.full) for name, case in named]


def refuse_in_quick_tier(server: str) -> None:
    """Fail the running test if it belongs to the quick tier. Call this before installing or starting a server."""
    if is_quick_test_running:
        pytest.fail(f"this test needs {server}, but `./dev test` uses no servers or downloads; mark it `server`")


@cache
def _markers_of_file(path: str) -> set[str]:
    return {name for pattern, names in BY_PATH.items() if fnmatch(path, pattern) for name in names}


def _markers_of(item: pytest.Function) -> set[str]:
    """Return a test's own markers, and those that follow from them, its fixtures and its location."""
    names = {marker.name for marker in item.iter_markers()} | _markers_of_file(item.nodeid.partition("::")[0])
    names |= {BY_FIXTURE[fixture] for fixture in item.fixturenames if fixture in BY_FIXTURE}
    if "hypothesis" in names or is_hypothesis_test(item.obj):
        names.add("scaled")
    if "check" in item.fixturenames and SAFETY_CHECKS.search(item.name.partition("[")[2]):
        names.add("safety")
    for name, implied in IMPLIED:
        if name in names:
            names.add(implied)
    if "slow" in names and not names & {"server", "full"}:
        names.add("long")
    return names


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator[None, object, object]:
    """Apply `ci_cases` to all cases of a function. Count `safety` cases separately, so that CI keeps one of them."""
    cases = yield
    counts: Counter[bool] = Counter()
    for case in cases if isinstance(cases, list) else ():
        limit = case.get_closest_marker("ci_cases")
        if limit and "slow" in (names := _markers_of(case)) and "full" not in names:
            counts["safety" in names] += 1
            if counts["safety" in names] > limit.args[0]:
                case.add_marker("full")
    return cases


@pytest.hookimpl(tryfirst=True)  # before `-m` selects the tests
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    for item in items:
        own = {marker.name for marker in item.iter_markers()}
        names = _markers_of(item)
        for name in names - own:
            item.add_marker(name)
        if "postgres" in names and postgres.programs() is None:
            item.add_marker(pytest.mark.skip(reason=postgres.NO_POSTGRES))
        if "timeout" not in names and names & {"slow", "scaled"}:
            is_full = "full" in names or config.getoption("effort") == "full"
            item.add_marker(pytest.mark.timeout(FULL_TIMEOUT_S if is_full else CI_TIMEOUT_S))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    global is_quick_test_running
    is_quick_test_running = not item.get_closest_marker("slow")
    return (yield)


@pytest.fixture(scope="session", autouse=True)
def _no_postgres_in_quick_tier() -> Iterator[None]:
    """Apply `refuse_in_quick_tier` to the Postgres server, which ships with ffd and so cannot call it."""
    create = postgres.PostgresServer.__init__

    @wraps(create)
    def checked(*args: object, **kwargs: object) -> None:
        refuse_in_quick_tier("Postgres")
        create(*args, **kwargs)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(postgres.PostgresServer, "__init__", checked)
        yield
