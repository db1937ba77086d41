"""Test when the poller gives up a cancelled job that Slurm cannot kill."""

import asyncio
import time
from unittest.mock import AsyncMock

import pytest

from ffd.plugins.runtime.slurm.scripts import poller
from ffd.plugins.runtime.slurm.scripts.history import History
from ffd.plugins.runtime.slurm.scripts.status import Row


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("state", "is_stopped", "waited_s", "is_over"),
    [
        ("COMPLETING", True, 721, True),
        ("COMPLETING", True, 500, False),  # It may still be saving.
        ("COMPLETING", False, 721, False),  # Its result is not known yet.
        ("RUNNING", True, 721, False),
    ],
)
async def test_a_cancelled_job_gets_two_minutes_after_kill_wait(monkeypatch, state, is_stopped, waited_s, is_over):
    async def run(command, *arguments):
        if command == "scancel" and state == "COMPLETING":
            raise poller.SlurmError("scancel failed: Kill job error on job id 1: Invalid job id specified", False)
        return "KillWait                = 600 sec\n"

    monkeypatch.setattr(poller.status, "queued_rows", AsyncMock(return_value={"1": [Row("1", "1", state)]}))
    monkeypatch.setattr(poller.commands, "run", run)
    job = poller.Followed(History("1", "", 0), asyncio.Event(), completing_since_s=time.monotonic() - waited_s)
    if is_stopped:
        job.stop.set()
    await poller.Poller(1)._poll_cluster("", [job])
    assert job.history.is_decided == is_over
