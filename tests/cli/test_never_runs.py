"""Test that `ffd run -- COMMAND` cancels a job that cannot fit, whichever release the daemon has."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from ffd._cli.running import never_runs
from ffd.core.pages import DaemonPage
from ffd.protocol.shapes import SubmitResult

NO_GPUS = "task x will never run here: it needs 99 GPUs, but no node has any"
NO_CPUS = "task x will never run here: it needs 9000 CPUs, but the largest node has 2"
QUOTA = "task x will never run here: it needs 99 GPUs, but the quota of default is 8"


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("version", "warning", "unfit", "error"),
    [
        ("0.5.0", NO_GPUS, "", "this machine has no GPU"),
        ("0.5.0", NO_CPUS, "", "the request does not fit"),
        ("0.5.0", QUOTA, "", ""),
        ("0.5.0", "task x needs GPUs that other programs fill", "", ""),
        ("0.6.0", NO_GPUS, "", ""),
        ("0.50.0", NO_GPUS, "", ""),
        ("0.6.0", "any words", "gpu-task", "this machine has no GPU"),
    ],
)
async def test_only_an_older_daemon_is_judged_by_its_warnings(monkeypatch, capsys, version, warning, unfit, error):
    monkeypatch.setattr(never_runs, "_may_find_gpus", AsyncMock(return_value=False))
    status = DaemonPage(version=version, role="leader", runtime="local", lifetime="temporary")
    client = SimpleNamespace(
        status=AsyncMock(return_value=status), nodes=AsyncMock(return_value=[]), cancel=AsyncMock()
    )
    result = SubmitResult(1, "x.1", "default", warnings=(warning,), unfit=unfit)
    assert await never_runs.cancel_if_too_large(client, result, is_one_line=True) == bool(error)
    assert client.cancel.await_count == bool(error)
    assert error in capsys.readouterr().err
