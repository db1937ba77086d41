"""Test stored secrets, `ffd stack` and the idle timeout's stack record in pods on real nodes."""

import json
import sys
from hashlib import sha256
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.daemon_runs import until_succeeded
from support.kubernetes.images import BUSYBOX, PYTHON
from support.kubernetes.kubelet_scripts import CONFIG, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.kubernetes.secret_objects import VALUE, objects
from support.waiting import eventually

import ffd
from ffd.errors import Refusal
from ffd.protocol.stack_text import format_report
from ffd.testing.polling import next_poll

pytestmark = pytest.mark.full

WAIT_S = 180
TRAIN = """import os, signal
def worker(): signal.pause()
if not os.fork(): worker()
while os.environ["FFD_RANK"] == "1": signal.pause()  # hunter-22
while True: signal.pause()
"""
TASK = {"run": "python3 train.py", "workdir": "/ffd/home", "files": {"train.py": TRAIN}, "secrets": {"KEY": "w/key"}}
HUNG = {
    "train": {**TASK, "gang": 3},
    "plain": {"command": ["python3", "-c", "import time; time.sleep(999)"]},
    "isolated": {"command": ["python3", "-I", "-c", "import time; time.sleep(999)"]},
    "shell": {"image": BUSYBOX, "run": "sleep 999"},
}


@pytest.mark.safety
@pytest.mark.timeout(900)
def test_pods_receive_secrets_and_their_stacks_are_read(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    with real_cluster(directory, 2) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{PYTHON}"\n')
        plane.kubectl("apply", "-k", str(CONFIG / "secrets"))
        anyio.run(daemon.start)
        try:
            anyio.run(check_secret, daemon)
            eventually(lambda: not objects(plane, "secrets"))
            anyio.run(check_stacks, plane, daemon)
        finally:
            daemon.stop()


async def check_secret(daemon: RealDaemon) -> None:
    check = f'printf %s "$KEY" | sha256sum | grep {sha256(VALUE.encode()).hexdigest()}'
    task = {"image": BUSYBOX, "secrets": {"KEY": "a/b"}, "run": check}
    async with daemon.client() as client:
        await client.set_secret("a/b", VALUE)
        accepted = await client.submit(json.dumps({"tasks": {"one": task, "two": {**task, "gang": 2}}}).encode())
        await until_succeeded(client, accepted.handle)


async def check_stacks(plane: ControlPlane, daemon: RealDaemon) -> None:
    async def submit(name: str, tasks: dict[str, object]) -> None:
        await client.submit(json.dumps({"name": name, "tasks": tasks}).encode())

    async def stacks(task: str, expected: str) -> str:
        """Return the task's stacks once they contain `expected`."""
        text = ""
        with anyio.move_on_after(60):
            while expected not in text:
                text = format_report(await client.stacks("hung", task))
        assert expected in text, text
        return text

    def idle_log(name: str) -> str:
        run = ffd.connect(daemon.address).run(name).wait(WAIT_S)
        assert "no log line" in run.tasks[0]["reason"], run.tasks
        return run["train"].logs()

    idle = {"train": {**TASK, "timeout": {"idle": "5s"}}}
    async with daemon.client() as client:
        await client.set_secret("w/key", "hunter-22", project="default")
        await submit("hung", dict(HUNG))
        await submit("refused", dict(idle))
        assert "config/kubernetes/exec" in idle_log("refused")
        with anyio.fail_after(WAIT_S):
            while {(await client.items("hung", task))[0].state for task in HUNG} != {"running"}:
                await next_poll()
        with pytest.raises(Refusal) as refused:
            await client.stacks("hung", "train")
        assert "config/kubernetes/exec" in refused.value.hint

        plane.kubectl("apply", "-k", str(CONFIG / "exec"))
        await submit("idle", dict(idle))
        log = idle_log("idle")
        assert "train.py:5 in <module>\n    while True: signal.pause()\n" in log, log
        text = await stacks("train", "Rank 1 differs from 2 others")
        assert "3 child processes of ranks 0-2" in text and "# ***\n" in text and "no stack" not in text, text
        await stacks("plain", "<string>:1 in <module>")
        await stacks("isolated", "option -I leaves out")
        await stacks("shell", "there is no Python")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
