"""Check the tiers, the effort levels and the waiting functions that the other tests rely on."""

import itertools
import re
from pathlib import Path

import anyio
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support import effort
from support.servers.lifecycle import installed
from support.tiers import full_except
from support.waiting import eventually, eventually_async

from ffd.testing.postgres import PostgresServer


def test_a_quick_test_cannot_use_a_server():
    with pytest.raises(pytest.fail.Exception, match=r"needs Postgres.*mark it `server`"):
        PostgresServer()
    with pytest.raises(pytest.fail.Exception, match="needs example"):
        installed("example", "proof", print)


@settings(max_examples=1)
@given(st.none())
def test_every_property_is_scaled(request, _):
    assert request.node.get_closest_marker("scaled")


@pytest.mark.parametrize(("level", "expected"), [("quick", [3]), ("ci", [3, 5]), ("full", [3, 5, 700, 701])])
def test_the_effort_selects_the_seeds(level, expected, monkeypatch):
    monkeypatch.setattr(effort, "level", level)
    monkeypatch.setenv(effort.SEED_VARIABLE, "700")
    assert effort.seeds((3, 5), fresh=2) == expected


def test_a_renamed_case_does_not_leave_ci_unnoticed():
    assert [len(case.marks) for case in full_except({"a"}, ["a", "b"])] == [0, 1]
    with pytest.raises(AssertionError, match="no such cases"):
        full_except({"old"}, ["new"])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "is_full",
    [
        False,
        pytest.param(True, marks=pytest.mark.full),
        pytest.param(False, marks=pytest.mark.slow),
        pytest.param(True, marks=pytest.mark.slow),
        pytest.param(False, marks=[pytest.mark.slow, pytest.mark.safety]),
        False,
    ],
)
def test_ci_keeps_quick_cases_the_first_slow_one_and_the_first_safety_one(request, is_full):
    assert bool(request.node.get_closest_marker("full")) == is_full


def test_eventually_returns_or_reports_the_last_value():
    assert eventually(itertools.count().__next__, lambda number: number > 1) == 2
    with pytest.raises(AssertionError, match="waiting for the leader; the last value was 'standby'"):
        eventually(lambda: "standby", lambda role: role == "leader", what="the leader", timeout_s=0)


@pytest.mark.anyio
async def test_eventually_async_also_ends_a_call_that_hangs():
    assert await eventually_async(itertools.count().__next__) == 1
    with pytest.raises(AssertionError, match=r"the last value was \[\]"):
        await eventually_async(list, timeout_s=0)
    with pytest.raises(AssertionError, match="the first call did not return"):
        await eventually_async(anyio.sleep_forever, timeout_s=0)


def test_shared_code_is_imported_only_from_support():
    files = list(Path(__file__).parent.rglob("*.py"))
    forbidden = {path.stem for path in files if path.stem.startswith(("test_", "conftest"))}
    imports = re.compile(r"^(?:from|import) (?:\w+\.)*(\w+)", re.MULTILINE)
    importers = [path.name for path in files if set(imports.findall(path.read_text())) & (forbidden - {path.stem})]
    assert importers == ["test_real_nginx_api.py"]  # repeats other files' tests through a proxy
