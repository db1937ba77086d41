"""A relative `checkpoint.path` in a working directory that is new for each attempt, on the local runtime."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest
from checkpoint_scenario import Case, check_checkpoint_paths, pairwise_cases
from harness import RealDaemon

import ffd


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    started = RealDaemon(tmp_path_factory.mktemp("s"), "--pretend", "2x2:H100")
    anyio.run(started.start)
    yield started
    started.stop()


def test_gang_resumes_from_its_own_files_and_stores_them(daemon: RealDaemon, tmp_path: Path) -> None:
    cases = [Case(True, "a/out/step", "a/out/sub/f", "a", 2)]
    check_checkpoint_paths(ffd.connect(daemon.address), tmp_path / "project", cases)


@pytest.mark.server
@pytest.mark.timeout(400)
def test_every_pair_of_equal_and_nested_paths(daemon: RealDaemon, tmp_path: Path) -> None:
    check_checkpoint_paths(ffd.connect(daemon.address), tmp_path / "project", pairwise_cases())
