"""`ffd logs` reports the output that a full disk has lost."""

import pytest
from support.e2e.harness import RealDaemon
from support.e2e.staging import daemon, submit, submit_directory
from support.forked_cli import run_ffd

__all__ = ["daemon", "submit_directory"]  # fixtures

pytestmark = pytest.mark.full


@pytest.mark.parametrize("code", [0, 1])
def test_a_lost_log_is_not_called_empty(daemon: RealDaemon, code: int) -> None:
    def logs(*arguments: str) -> str:
        return run_ffd("--address", daemon.address, "logs", *arguments).stderr

    script = f'sleep 1; ln -sf /dev/full "${{FFD_STOP_FILE%.stop}}.log"; echo text; exit {code}'
    run = submit(daemon, {"lost": {"run": script}, "quiet": {"run": "true"}})
    for text in (logs(run.handle, "--follow"), logs(f"{run.handle}/lost"), logs(f"{run.handle}/lost[0]")):
        assert text.count("5 bytes of output were lost") == 1 and "no output" not in text
    assert logs(f"{run.handle}/quiet") == "-- no output --\n"
