"""Test on real kubelets, with BusyBox, the artifacts and run directories that more than one attempt writes to.

The same cluster shows that reading a `read_only` claim leaves the owner and permissions of its files alone.
"""

import json
import os
import sys
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import until_succeeded
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import run_in_namespaces, volume
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.kubernetes.shared_cluster import apply

from ffd.client.client import Client

pytestmark = [pytest.mark.full, pytest.mark.safety]


def in_run_dir(script: str, path: str, **fields: object) -> dict[str, object]:
    return {"run": f'cd "$FFD_RUN_DIR"; {script}', "artifacts": {"out": {"path": f"$FFD_RUN_DIR/{path}"}}, **fields}


OTHER_USER = 2000
FIT = {"run": 'cat "$FFD_RUN_DIR/../data" > "$FFD_RUN_DIR/score-${{ params.seed }}"'}
TASKS = {
    "left": in_run_dir("echo x >> rows; [ $FFD_ATTEMPT != 1 ]", "rows", retry={"max": 1, "backoff": "1ms"}),
    "train": in_run_dir("mkdir ck; echo w > ck/model; echo o > ck/optimizer; echo d > data", "ck"),
    "slim": {"run": 'rm "${{ tasks.train.artifacts.out.uri }}/optimizer"'},
    "publish": {"needs": ["slim"], "run": 'test "$(ls "${{ tasks.train.artifacts.out.uri }}")" = model'},
    "shard": in_run_dir("mkdir -p parts; echo ${{ item }} > parts/${{ item }}", "parts", foreach=["a", "b", "c"]),
    "join": {"run": 'test "$(cat "${{ tasks.shard.artifacts.out.uri[0] }}"/* | xargs)" = "a b c"'},
    "clash": in_run_dir("mkdir -p one; echo ${{ item }} > one/m", "one", foreach=["a", "b"], max_parallel=1),
    "filtered": in_run_dir("touch log; seq 5 | { sleep 1; cat > log; } &", "log"),
    "whole": {"run": 'test "$(xargs < "${{ tasks.filtered.artifacts.out.uri }}")" = "1 2 3 4 5"'},
    "trial": {
        "needs": ["train"],
        "use": {"params": {"seed": 0}, "tasks": {"fit": FIT}},
        "foreach": [1, 2],
        "with": {"seed": "${{ item }}"},
    },
    "report": {"needs": ["trial"], "run": 'test "$(cat $(find "$FFD_RUN_DIR" -name "score-*") | xargs)" = "d d"'},
}


@pytest.mark.timeout(900)
def test_pods_track_the_writers_of_an_artifact_and_keep_a_read_only_claim(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    with real_cluster(directory, 2, with_python=False) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{BUSYBOX}"\nrun_claim = "runs"\nclaims = ["data"]\n')
        apply(plane, *local_volume(directory))
        plane.kubectl("-n", "ffd", "wait", "--for=jsonpath={.status.phase}=Bound", "--timeout=90s", "pvc", "--all")
        anyio.run(run_tasks, daemon, directory / "data/rows")


def local_volume(directory: Path) -> list[dict[str, Any]]:
    """Return the claim `data` and its volume, whose file `rows` belongs to another user."""
    persistent, claim = volume(directory, "data")
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    persistent["spec"]["local"] = persistent["spec"].pop("hostPath")  # The kubelet never applies fsGroup to a hostPath.
    persistent["spec"]["nodeAffinity"] = {"required": {"nodeSelectorTerms": [anywhere]}}
    rows = directory / "data/rows"
    rows.write_text("rows")
    rows.chmod(0o644)
    os.chown(rows, OTHER_USER, OTHER_USER)
    return [persistent, claim]


async def read_twice(client: Client, rows: Path) -> None:
    """Read a file through a read-only mount. A second, writable mount shows that the kubelet does apply fsGroup."""
    for read_only, expected in ((True, (OTHER_USER, 0o644)), (False, (1000, 0o664))):
        storage = {"claim": "data", "mount": "/data", "read_only": read_only}
        source = json.dumps({"storage": storage, "tasks": {"read": {"run": "cat /data/rows"}}})
        await until_succeeded(client, str((await client.submit(source.encode())).workflow))
        assert (rows.stat().st_gid, rows.stat().st_mode & 0o777) == expected


async def run_tasks(daemon: RealDaemon, rows: Path) -> None:
    await daemon.start()
    try:
        async with daemon.client() as client:
            await read_twice(client, rows)
            workflow = str((await client.submit(json.dumps({"fail_fast": False, "tasks": TASKS}).encode())).workflow)
            with anyio.fail_after(240):
                async for _ in client.watch(workflow, token="0.0"):
                    pass
            tasks = {page.name: page for page in await client.tasks(workflow)}
    finally:
        daemon.stop()
    failed = {name: page.cause for name, page in tasks.items() if page.state != "succeeded"}
    assert list(failed) == ["clash"] and failed["clash"].kind == "output", failed
    assert "left[0]#1, which did not succeed" in tasks["left"].warning, tasks["left"]
    assert "changed while this task ran" in tasks["slim"].warning, tasks
    assert "trial_0/score-1 is not directly in" in tasks["report"].warning, tasks["report"]


if __name__ == "__main__":
    main(Path(sys.argv[1]))
