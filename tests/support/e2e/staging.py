"""Submit workflows with stored files to a real daemon."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest

import ffd
from support.e2e.harness import RealDaemon

WAIT_S = 120


def python_gate(started: str = "started", go: str = "go") -> str:
    """Return a command that creates one file and waits for another, in Python so that it leaves no gap for edits."""
    wait = f'next(None for _ in iter(lambda: time.sleep(0.02), 0) if os.path.exists("{go}"))'
    return f"""python3 -c 'import os, time; open("{started}", "w"); {wait}'"""


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    state = tmp_path_factory.mktemp("s")
    (state / "secrets" / "wandb").mkdir(parents=True, mode=0o700)
    (state / "secrets" / "wandb" / "KEY").write_text("hunter-22")
    (state / "secrets" / "wandb" / "KEY").chmod(0o600)
    (state / "ffd.toml").write_text(f'[local]\nsecrets_dir = "{state}/secrets"\n')
    started = RealDaemon(state, "--pretend", "2x2:H100", "--config", str(state / "ffd.toml"))
    anyio.run(started.start)
    yield started
    started.stop()


@pytest.fixture(autouse=True)
def submit_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def submit(daemon: RealDaemon, tasks: dict[str, Any], **fields: Any) -> ffd.Run:
    Path("flow.json").write_text(json.dumps({"tasks": tasks, **fields}))
    return ffd.connect(daemon.address).submit("flow.json")


def succeed(daemon: RealDaemon, tasks: dict[str, Any], **fields: Any) -> ffd.Run:
    return submit(daemon, tasks, **fields).wait(WAIT_S, check=True)


def stored(path: str) -> dict[str, Any]:
    return {"out": {"path": path, "store": True}}


def causes(daemon: RealDaemon, run: ffd.Run) -> dict[str, tuple[str, str]]:
    async def read() -> dict[str, tuple[str, str]]:
        async with daemon.client() as client:
            items = {row["task"]: (await client.items(run.handle, row["task"]))[0] for row in run.tasks}
        return {name: (item.cause.kind, item.cause.message) for name, item in items.items() if item.cause}

    return anyio.run(read)
