"""Test preemption with a real daemon and two tasks of different priorities that compete for one GPU.

The victim sees the notice through `should_stop` and saves a checkpoint during its grace period. Its next attempt
resumes from that checkpoint.
"""

import json
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.scripts import PYTHON

from ffd.testing.polling import next_poll

pytestmark = pytest.mark.slow

PATIENCE_S = 120.0

LOW = """\
import os, pathlib, sys, time
import ffd
journal = pathlib.Path(sys.argv[1])
def record(*words):
    with journal.open("a") as file:
        print(os.environ["FFD_ATTEMPT"], *words, file=file, flush=True)
state = ffd.load_checkpoint() or {"step": 0}
record("from", state["step"])
while state["step"] == 0 and not ffd.should_stop():
    time.sleep(0.02)
if state["step"] == 0:
    record("notified", ffd.stop_reason())
    time.sleep(0.5)  # Simulate a slow save that fits in the grace period.
    ffd.save_checkpoint({"step": 7})
    record("saved")
"""


def document(name: str, program: str, journal: Path, is_script: bool = False) -> bytes:
    task: dict[str, object] = {"resources": {"gpus": 1}, "checkpoint": {"grace": "60s"}}
    if is_script:
        task |= {"files": {f"{name}.py": program}, "run": f"{PYTHON} {name}.py {journal}\ntrue"}
    else:
        task["command"] = [sys.executable, "-c", program, str(journal)]
    return json.dumps({"name": name, "tasks": {"train": task}}).encode()


HIGH = """\
import os, pathlib, sys
with pathlib.Path(sys.argv[1]).open("a") as file:
    print("high", os.environ["CUDA_VISIBLE_DEVICES"], file=file)
"""


@pytest.mark.ci_cases(1)
@pytest.mark.safety
@pytest.mark.parametrize(
    ("is_killed", "is_script"),
    [(False, False), (True, False), (False, True)],
    ids=["command", "daemon-killed", "script"],
)
def test_preempted_task_saves_a_checkpoint_and_resumes_from_it(
    tmp_path: Path, is_killed: bool, is_script: bool
) -> None:
    anyio.run(_preempted, tmp_path, is_killed, is_script)


async def _preempted(tmp_path: Path, is_killed: bool, is_script: bool) -> None:
    journal = tmp_path / "journal"
    daemon = RealDaemon(tmp_path / "state", "--pretend", "1x1:H100")
    await daemon.start()
    async with daemon.client() as client:
        low = await client.submit(document("low", LOW, journal, is_script), priority=400)
        await _wait_for_line(journal, "1 from 0")
        high = await client.submit(document("high", HIGH, journal), priority=600)
    if is_killed:  # The preemption notice is already out, and the next daemon re-sends it.
        daemon.kill()
        await daemon.start()
    async with daemon.client() as client:
        with anyio.fail_after(PATIENCE_S):
            for workflow in (high.workflow, low.workflow):
                async for _ in client.watch(str(workflow), token="0.0"):
                    pass
        states = [(await client.get(str(result.workflow))).state for result in (low, high)]
    assert states == ["succeeded", "succeeded"]
    assert daemon.stop() == 0
    assert journal.read_text().splitlines() == ["1 from 0", "1 notified preempted", "1 saved", "high 0", "2 from 7"]


async def _wait_for_line(journal: Path, line: str) -> None:
    with anyio.fail_after(PATIENCE_S):
        while not journal.exists() or line not in journal.read_text():
            await next_poll()
