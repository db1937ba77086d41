"""`ffd stack` and the idle timeout's stack record, with a real daemon and the local runtime."""

import json
import subprocess
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon

import ffd
from ffd.errors import Refusal
from ffd.testing.polling import next_poll

pytestmark = [pytest.mark.full, pytest.mark.anyio, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]
TRAIN = """import os, threading
lock = threading.Lock()
lock.acquire()
if os.environ["FFD_RANK"] == "2":
    lock.acquire()  # hunter-22
else:
    lock.acquire()
"""


async def test_stacks_are_shown_audited_and_recorded_before_an_idle_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "code").mkdir()
    monkeypatch.chdir(tmp_path / "code")
    Path("train.py").write_text(TRAIN)
    task = {"command": [sys.executable, "train.py"], "resources": {"cpus": 0.1}, "secrets": {"KEY": "w/key"}}
    Path("hung.json").write_text(json.dumps({"code": ".", "tasks": {"train": {**task, "gang": 4}}}))
    Path("idle.json").write_text(json.dumps({"tasks": {"train": {**task, "timeout": {"idle": "2s"}}}}))
    daemon = RealDaemon(tmp_path / "s")
    await daemon.start()
    try:
        async with daemon.client() as client:
            await client.set_secret("w/key", "hunter-22", project="default")
            idle, hung = (ffd.connect(daemon.address).submit(name) for name in ("idle.json", "hung.json"))
            with pytest.raises(ffd.RunFailed, match="no log line"):
                await anyio.to_thread.run_sync(lambda: idle.wait(60, check=True))
            assert "  train.py:7 in <module>\n    lock.acquire()\n" in idle["train"].logs()
            with pytest.raises(Refusal, match="is not running"):
                await client.stacks(idle.handle, "train")

            while (await client.items(hung.handle, "train"))[0].state != "running":
                await next_poll()
            while [[frame.line for frame in g.frames] for g in (await client.stacks("hung")).groups] != [[5], [7]]:
                await next_poll()
            (group,) = (await client.stacks("hung", replica=3)).groups
            assert [member.rank for member in group.members] == [3]
            with pytest.raises(Refusal, match="has no rank 4"):
                await client.stacks("hung", replica=4)
            command = [sys.executable, "-m", "ffd.cli.main", "stack", "hung/train", "--address", daemon.address]
            text = (await anyio.run_process(command, stderr=subprocess.STDOUT)).stdout.decode()
            assert "\nranks 0-1, 3\n" in text and "lock.acquire()  # ***\n" in text
            assert text.endswith("Rank 2 differs from 3 others: train.py:5 in <module>\n")
            assert b"\nrank 3 (" in (await anyio.run_process([*command, "--rank", "3"])).stdout
            entries = [entry async for entry in client.audit()]
            audited = {(entry.target, entry.detail) for entry in entries if entry.action == "stack"}
            assert audited == {("hung.1", "task=train item=0 attempt=1")}
            await client.cancel("hung")
            await anyio.to_thread.run_sync(hung.wait, 60)
    finally:
        daemon.stop()
