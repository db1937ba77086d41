"""Check that the tests detect each bug planted in the core."""

from pathlib import Path

import pytest
from support.planted import core_bugs, placement_bugs
from support.planted.planting import TIMEOUT_S, Bug, assert_detected, copy_project, run_tests

BUGS = core_bugs.BUGS + placement_bugs.BUGS

pytestmark = [pytest.mark.full, pytest.mark.timeout(TIMEOUT_S)]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name.replace(" ", "-"))
def test_planted_bug_is_detected(bug: Bug, tmp_path: Path) -> None:
    assert_detected(bug, tmp_path)


def test_unmodified_copy_passes(tmp_path: Path) -> None:
    """Check that the copy has all that the tests need. The main suite has run the property tests on the same code."""
    copy_project(tmp_path)
    tests = dict.fromkeys(test for bug in BUGS for test in bug.tests.split())
    result = run_tests(tmp_path, " ".join(tests), "-m", "not hypothesis", "-k", "not random_histories")
    assert result.returncode == 0, result.stdout[-3_000:]


@pytest.mark.parametrize(("replacement", "error"), [("renamed", "NameError"), ("self.renamed", "AttributeError")])
def test_replacement_with_a_stale_name_is_rejected(replacement: str, error: str, tmp_path: Path) -> None:
    bug = Bug(
        "the replacement uses a name that no longer exists",
        "rule_6_cancel",
        "core/state/apply.py",
        "item.live.stop_cause = e.cause",
        f"item.live.stop_cause = {replacement}",
        core_bugs.golden("rule_6_cancel"),
    )
    with pytest.raises(AssertionError, match=f"the tests raised {error}"):
        assert_detected(bug, tmp_path)
