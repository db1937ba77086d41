"""Test how long the poller waits for sacct's record of a job that the controller has forgotten."""

import asyncio
from unittest.mock import Mock

import pytest

from ffd.plugins.runtime.slurm.scripts import poller


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "is_lost"), [(None, True), ("Slurm accounting storage is disabled", True), ("Invalid user", False)]
)
async def test_a_job_is_lost_at_once_only_without_accounting(monkeypatch, tmp_path, error, is_lost):
    monkeypatch.setenv("PATH", str(tmp_path))
    if error:
        (tmp_path / "sacct").write_text(f"#!/bin/sh\necho {error} >&2\nexit 1\n")
        (tmp_path / "sacct").chmod(0o700)
    job = poller.Followed(Mock(id="1", lost=""), asyncio.Event())
    await poller._ask_accounting("", [job])
    assert bool(job.history.lost) == is_lost
