"""Fixtures for the single sign-on tests."""

import os
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from support.oidc.fake_issuer import FakeIssuer

from ffd.plugins.auth.oidc import keys


@pytest.fixture(autouse=True)
def home(monkeypatch):
    """Isolate the client's configuration in a directory whose path is short enough for a Unix socket."""
    with TemporaryDirectory(prefix="ffd-") as name:
        for variable in [each for each in os.environ if each.startswith("FFD_")]:
            monkeypatch.delenv(variable)
        for variable in ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_RUNTIME_DIR"):
            monkeypatch.setenv(variable, name)
        monkeypatch.setattr(keys, "FETCH_INTERVAL_S", 0.0)
        monkeypatch.chdir(name)
        yield Path(name)
        monkeypatch.undo()


@pytest.fixture
def issuer():
    with FakeIssuer() as fake:
        yield fake


@pytest.fixture
def anyio_backend():
    return "asyncio"
