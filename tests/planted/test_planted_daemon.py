"""Check that the simulation or a daemon test detects each bug planted in the daemon."""

from pathlib import Path

import pytest
from support.planted.daemon_bugs import BUGS
from support.planted.planting import TIMEOUT_S, Bug, assert_detected

pytestmark = [pytest.mark.full, pytest.mark.timeout(TIMEOUT_S)]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name.replace(" ", "-"))
def test_planted_bug_is_detected(bug: Bug, tmp_path: Path) -> None:
    assert_detected(bug, tmp_path)
