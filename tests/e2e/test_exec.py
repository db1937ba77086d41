"""`ffd exec` and `ffd port-forward` against a real daemon with the local runtime."""

import sys

import anyio
import pytest
from support.e2e.exec_scenario import check_exec_and_port_forward
from support.e2e.harness import RealDaemon


@pytest.mark.full
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_exec_and_port_forward(tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("exec")
    daemon = RealDaemon(directory / "state")
    anyio.run(daemon.start)
    try:
        check_exec_and_port_forward(daemon, directory / "project")
    finally:
        daemon.stop()
    assert not [line for line in daemon.lines if "Traceback" in line]
