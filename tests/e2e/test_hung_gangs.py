"""A hung gang names the awaited rank on the local runtime."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial

import anyio
import pytest
from support.e2e.hang_scenario import check_hang
from support.e2e.harness import RealDaemon
from support.e2e.incident_scenario import Site
from support.forked_cli import run_ffd

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.timeout(600)]


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("s")
    daemon = RealDaemon(directory / "d", "--pretend", "4x2:H100")
    anyio.run(daemon.start)
    try:
        run = partial(run_ffd, "--address", daemon.address)
        yield Site(run, daemon.kill, directory, str(directory), {"resources": {"gpus": 2}}, sys.executable)
    finally:
        daemon.stop()


@pytest.mark.parametrize("ending", ["watchdog", "timeout"])
def test_the_awaited_node_is_replaced(site: Site, ending: str) -> None:
    check_hang(site, ending)
