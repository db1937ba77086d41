"""Test behavior that requires nodes with a real container runtime.

- A gang's pods resolve each other's host names across two nodes.
- A directory that a task writes to a volume is registered as an artifact, and the downstream task can read it.
- The SDK is available in an image that has Python but no packages.
- No log lines are lost when the node rotates the log or the pod is deleted.
- Gangs with roles take turns, and a killed service restarts at its address.
"""

import asyncio
import json
import sys
from collections import defaultdict
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.daemon_runs import until_succeeded
from support.kubernetes.gang_role_scenario import check_example
from support.kubernetes.images import BUSYBOX, PYTHON
from support.kubernetes.kubelet_scripts import VOLUMES, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import GATEWAY, real_cluster

from ffd.client.client import Client
from ffd.plugins.runtime.launch import NO_BASH

LINES_COUNT, PARTS_COUNT = 60_000, 4
PART_COUNT = LINES_COUNT // PARTS_COUNT  # Lines per part, enough to trigger a log rotation.
PAUSE_S = 4  # Pause between parts. The kubelet checks log sizes every 3 s.
PORT = 7000
MEET = """
if [ $FFD_RANK = 0 ]; then
  hostname | nc -l -p $MASTER_PORT
  echo met=true > $FFD_OUTPUT
else
  until nc $MASTER_ADDR $MASTER_PORT < /dev/null 2> /dev/null; do sleep 0.2; done
fi
"""
COUNT = f"""
exec 2> /dev/null  # Hide the "Terminated" message from the shell.
k=0
trap 'echo "$k in all"; exit 0' TERM  # An evicted task must be retried even if it exits cleanly.
while [ $k -lt {LINES_COUNT} ]; do
  k=$((k + 1)); echo "$k lines were written by this program, whose node keeps a small part of them"
  [ $FFD_ATTEMPT != 1 ] || sleep 0.01
  [ $((k % {PART_COUNT})) = 1 ] || continue
  echo $FFD_ATTEMPT | nc {GATEWAY} {PORT} || true
  [ $k = 1 ] || sleep {PAUSE_S}
done
echo "$k in all"
"""
CHECK = """
cd "${{ tasks.keep.artifacts.shards.uri }}"
sum=$(find -L . -type f -exec sha256sum {} + | LC_ALL=C sort | sha256sum)
test "${sum%% *} $(cat a b)" = "${{ tasks.keep.artifacts.shards.sha256 }} 1"
"""
WORK = """
import ffd
def work(size):
    ffd.barrier("both")
    assert ffd.save_checkpoint({"step": 1})
    return {"text": "x" * size}  # Too large for $FFD_OUTPUT.
"""
READ = "import ffd; assert ffd.get_input('work.text') == 'x' * 10_000 and 'sdk.zip' in ffd.__file__"
WORKFLOW = {
    "name": "real",
    "tasks": {
        "meet": {"run": MEET, "gang": 2, "resources": {"gpus": 8}, "outputs": {"met": "bool"}},
        "keep": {
            "run": 'mkdir -p "$FFD_ARTIFACT_shards"; cd "$FFD_ARTIFACT_shards"; echo 1 > a; : > b',
            "volumes": VOLUMES,
            "artifacts": {"shards": {"path": "/runs/$FFD_RUN/shards"}},
        },
        "check": {"run": CHECK, "volumes": VOLUMES},
        "work": {
            "image": PYTHON,
            "call": "mine:work",
            "with": {"size": 10_000},
            "files": {"mine.py": WORK},
            "gang": 2,
            "outputs": {"text": "string"},
        },
        "read": {"image": PYTHON, "command": ["python3", "-c", READ], "needs": ["work"]},
        "count": {"run": COUNT, "needs": ["meet", "read"], "retry": {"max": 2}},
    },
}


@pytest.mark.full
def test_gangs_artifacts_sdk_and_logs_work_on_real_nodes(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    with real_cluster(directory, 2) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{BUSYBOX}"\nclaims = ["runs"]\n')
        anyio.run(run_workflow, plane, daemon, directory)


async def run_workflow(plane: ControlPlane, daemon: RealDaemon, directory: Path) -> None:
    await daemon.start()
    async with daemon.client() as client:
        name = str((await client.submit(json.dumps(WORKFLOW).encode())).workflow)
        logs = await read_logs(plane, client, name, directory)
        await until_succeeded(client, name)
    await anyio.to_thread.run_sync(check_example, plane, daemon, directory, 2)
    daemon.stop()
    written = {attempt: [int(line.split()[0]) for line in log.splitlines()] for attempt, log in logs.items()}
    assert written[2] == [*range(1, LINES_COUNT + 1), LINES_COUNT]
    count = written[1][-1]  # The SIGTERM handler writes the line count as the last line.
    assert written[1] == [*range(1, count + 1), count]


async def read_logs(plane: ControlPlane, client: Client, name: str, directory: Path) -> dict[int, bytes]:
    """Follow the `count` task and return its logs by attempt. Delete the first attempt's pod while it is writing.

    The task pauses until the first line of each part has arrived here, so that the kubelet rotates its log.
    """
    logs: dict[int, bytes] = defaultdict(bytes)
    notice = f"{NO_BASH}\n".encode()
    rotated: set[str] = set()
    part_received: dict[int, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(0))

    async def acknowledge(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await part_received[int(await reader.readline())].acquire()
        writer.close()

    async with await asyncio.start_server(acknowledge, GATEWAY, PORT):
        async for batch in client.follow_log(name, "count"):
            if not any(logs.values()) and any(lines.data.removeprefix(notice) for lines in batch.lines):
                plane.kubectl("-n", "ffd", "delete", "pod", f"ffd-{name}-count-0-1-0", "--wait=false")
            for lines in batch.lines:
                parts_before = -(-logs[lines.attempt].count(b"\n") // PART_COUNT)
                logs[lines.attempt] = (logs[lines.attempt] + lines.data).removeprefix(notice)
                if -(-logs[lines.attempt].count(b"\n") // PART_COUNT) > parts_before:
                    part_received[lines.attempt].release()
            rotated |= {path.name.removesuffix(".gz") for path in directory.glob("node-*/logs/*count-0-2*/*/0.log.*")}
    assert len(rotated) >= PARTS_COUNT - 1, rotated
    return logs


if __name__ == "__main__":
    main(Path(sys.argv[1]))
