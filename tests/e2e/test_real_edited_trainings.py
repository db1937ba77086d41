"""Queued trainings with Hydra, Lightning and Transformers run the code and settings that were submitted."""

import pytest
from support.e2e import edited_trainings
from support.e2e.staging import daemon
from support.forked_cli import run_ffd

__all__ = ["daemon"]  # a fixture
pytestmark = [pytest.mark.server, pytest.mark.full, pytest.mark.timeout(1800)]


@pytest.mark.parametrize("library", edited_trainings.COMMANDS)
def test_each_job_runs_its_own_version(daemon, tmp_path, library):
    def ffd(*words: str) -> str:
        return run_ffd(*words, cwd=tmp_path, env={"HOME": str(tmp_path), "FFD_ADDRESS": daemon.address}).stdout

    edited_trainings.check_versions(ffd, tmp_path / "project", library, edited_trainings.environments()[0].parent)
