"""`ffd shell` against a real daemon with the local runtime."""

import sys

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.shell_scenario import check_drained_shell, check_shell


@pytest.mark.full
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_shell(tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("shell")
    daemon = RealDaemon(directory / "state")
    anyio.run(daemon.start)
    try:
        check_shell(daemon, directory / "project")
        check_drained_shell(daemon, directory / "drained")
    finally:
        daemon.stop()
    assert not [line for line in daemon.lines if "Traceback" in line]
