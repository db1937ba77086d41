"""Shared fixtures for the SDK tests."""

import gc
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.sdk.sdk_fakes import Daemon, Task

from ffd.sdk.task_api.json_transport import JsonTransport
from ffd.sdk.task_api.link import Wire
from ffd.sdk.task_api.session import close_session
from ffd.sdk.task_api.transport import Transport


@pytest.fixture
def daemon() -> Iterator[Daemon]:
    """Create a fake daemon without starting it."""
    daemon = Daemon()
    yield daemon
    daemon.close()


@pytest.fixture(params=["grpc", "json"])
def task(
    request: pytest.FixtureRequest, daemon: Daemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Task]:
    """Create a task environment. Tests that use it run once per transport."""
    transports: dict[str, type[Wire]] = {"grpc": Transport, "json": JsonTransport}
    monkeypatch.setattr("ffd.sdk.task_api.link.kind_of_wire", lambda address: transports[request.param])
    task = Task(daemon, str(tmp_path), request.param)
    yield task
    task.close()


@pytest.fixture
def fresh_session(monkeypatch: pytest.MonkeyPatch) -> Iterator[pytest.MonkeyPatch]:
    """Reset the global SDK session and its environment variables. Set any variables before the first SDK call."""
    for name in ("FFD_ADDRESS", "FFD_TOKEN", "FFD_TASK", "FFD_OUTPUT", "FFD_STOP_FILE", "NNODES", "WORLD_SIZE"):
        monkeypatch.delenv(name, raising=False)
    close_session()
    yield monkeypatch
    close_session()


class SysWithNewModules:
    """A stand-in for `sys` whose `modules` omits those that were loaded when the tests were collected."""

    collected: frozenset[str] = frozenset()

    @property
    def modules(self):
        return {name: sys.modules[name] for name in list(sys.modules) if name not in self.collected}

    def __getattr__(self, name):
        return getattr(sys, name)


def pytest_collection_finish():
    SysWithNewModules.collected = frozenset(sys.modules)


@pytest.fixture
def small_heap(monkeypatch: pytest.MonkeyPatch) -> None:
    """Build workflows without searching the session's many objects and modules. The test must import its own files."""
    gc.freeze()
    monkeypatch.setattr("ffd.sdk._authoring.imported_text.sys", SysWithNewModules())
    monkeypatch.setattr("ffd.sdk._authoring.operator_hooks._all_objects", gc.get_objects)
