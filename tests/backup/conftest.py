"""Fixtures for the tests of backups."""

import tempfile
from pathlib import Path

import pytest


@pytest.fixture
def home(monkeypatch):
    """Return an empty working directory whose path is short enough for sockets, and which also holds TMPDIR."""
    with tempfile.TemporaryDirectory(prefix="ffd-") as directory:
        Path(directory, "tmp").mkdir()
        monkeypatch.setenv("TMPDIR", f"{directory}/tmp")
        monkeypatch.chdir(directory)
        yield Path(directory)
