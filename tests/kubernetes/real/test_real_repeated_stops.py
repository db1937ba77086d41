"""No stop of a pod with the sidecar waits out its grace period, although the program exits as soon as it is signaled.

containerd fails a stop that arrives while the container exits. That hits about one such stop in a hundred, unless the
relay waits for the runtime's signal. Set $FFD_CANCELS_COUNT for a longer run, and pass `-s` to see each cancel's time.
"""

import json
import os
import sys
import time
from pathlib import Path

import anyio
import pytest
from support.e2e.launcher_scenario import await_starts
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

import ffd

pytestmark = pytest.mark.full

CANCELS_COUNT = int(os.environ.get("FFD_CANCELS_COUNT", "10"))
RANKS_COUNT = 12
GRACE_S = 60
TRAIN = {
    "gang": RANKS_COUNT,
    "resources": {"gpus": 1, "cpus": 0.01},
    "checkpoint": {"grace": f"{GRACE_S}s"},
    "run": "trap 'echo saved; exit' TERM; sleep 3000 & echo started; wait",
}


@pytest.mark.timeout(3600)
def test_every_rank_saves_and_containerd_fails_no_stop(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=3000)


def main(directory: Path) -> None:
    workflow = directory / "gang.json"
    workflow.write_text(json.dumps({"tasks": {"train": TRAIN}}))
    settings = f'image = "{BUSYBOX}"\ncheckpoint_claim = "runs"\n'
    with real_cluster(directory, 2, with_python=False) as plane:
        daemon = configure_daemon(plane, directory, settings)
        anyio.run(daemon.start)
        try:
            for _ in range(CANCELS_COUNT):
                cancel_when_started(ffd.connect(daemon.address).submit(workflow))
        finally:
            daemon.stop()
    kubelet_lines = [line for log in directory.glob("node-*/node.log") for line in log.read_text().splitlines()]
    failed_stops = [line for line in kubelet_lines if "Container termination failed" in line]
    assert not failed_stops, failed_stops


def cancel_when_started(run: ffd.Run) -> None:
    await_starts(run, RANKS_COUNT)
    cancelled_s = time.monotonic()
    run.cancel()
    assert run.wait(3 * GRACE_S).state == "cancelled", run.tasks
    print(f"{RANKS_COUNT} pods stopped in {time.monotonic() - cancelled_s:.1f} s of {GRACE_S} s", flush=True)
    assert run.logs().count("saved") == RANKS_COUNT, run.logs()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
