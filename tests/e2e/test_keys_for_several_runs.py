"""One idempotency key covers a command for several runs: each run changes once."""

from pathlib import Path

import pytest
from support.e2e.staging import WAIT_S, daemon, submit, submit_directory
from support.forked_cli import run_ffd

from ffd import connect

__all__ = ["daemon", "submit_directory"]  # fixtures

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.safety]
CONFLICT = 7


def test_each_run_changes_once(daemon):
    def ffd(*words, code=0):
        result = run_ffd(*words, env={"HOME": str(Path.cwd()), "FFD_ADDRESS": daemon.address}, merges_stderr=True)
        assert result.returncode == code, result.stdout
        return result.stdout

    def states():
        return [connect(daemon.address).run(run.handle).state for run in runs]

    runs = [submit(daemon, {"t": {"run": "sleep 600", "approve": ["user:someone"]}}) for _ in range(2)]
    first, second = (run.handle for run in runs)
    key = ("--idempotency-key", "k")

    ffd("suspend", first, second, *key)
    assert states() == ["suspended"] * 2
    ffd("resume", first, second, *key)
    ffd("suspend", first, second, *key)
    ffd("suspend", first, *key)  # The first run has the key itself.
    assert ffd("suspend", second, first, *key, code=CONFLICT).count("for a different request") == 2
    assert states() == ["running"] * 2

    ffd("approve", f"{first}/t", f"{second}/t", *key)
    ffd("cancel", first, second, *key)
    assert [run.wait(WAIT_S).state for run in runs] == ["cancelled"] * 2
    ffd("retry", first, second, "--yes", *key)
    ffd("cancel", first, second, *key)
    assert states() == ["running"] * 2
    ffd("cancel", first, second)
