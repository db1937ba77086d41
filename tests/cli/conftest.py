"""Fixtures that run the CLI against a fake client, with a frozen clock and a temporary home directory."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest
from click.testing import CliRunner, Result
from support.cli.cli_network import NOW_MS, Ffd, Network

from ffd.cli import main
from ffd.cli.session import Connect, Session
from ffd.display import terminal


@pytest.fixture
def network() -> Network:
    return Network()


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Set up empty home and working directories, clear ffd's environment variables, and freeze the clock in UTC."""
    for name in ("FFD_ADDRESS", "FFD_PROJECT", "FFD_STATE", "FFD_TOKEN", "FFD_CONTEXT", "FFD_CONFIG", "NO_COLOR"):
        monkeypatch.delenv(name, raising=False)
    for name in ("config", "state", "runtime", "work"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "runtime"))
    monkeypatch.setenv("TZ", "UTC")
    monkeypatch.chdir(tmp_path / "work")
    monkeypatch.setattr(terminal, "now_ms", lambda: NOW_MS)
    time.tzset()
    yield tmp_path
    monkeypatch.undo()
    time.tzset()


@pytest.fixture
def ffd(network: Network, home: Path) -> Ffd:
    """Return a function that invokes the CLI against the fake client, e.g. `ffd("ls", "-o", "json")`."""

    def invoke(*arguments: str, input: str | bytes | None = None) -> Result:
        return CliRunner().invoke(main.main, list(arguments), input=input, obj=Session(cast(Connect, network.connect)))

    return invoke
