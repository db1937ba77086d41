"""Share one real daemon between the differential tests, and make their support modules importable."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))
sys.path.extend(str(Path(__file__).parents[1] / name) for name in ("e2e", "python_envs"))

from workflow_runner import Runner, running_daemon


@pytest.fixture(scope="session")
def runner() -> Iterator[Runner]:
    with tempfile.TemporaryDirectory(prefix="ffd-") as state, running_daemon(Path(state)) as runner:
        yield runner
