"""Share one real daemon between the differential tests."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.differential.workflow_runner import Runner, running_daemon


@pytest.fixture(scope="session")
def runner() -> Iterator[Runner]:
    with tempfile.TemporaryDirectory(prefix="ffd-") as state, running_daemon(Path(state)) as runner:
        yield runner
