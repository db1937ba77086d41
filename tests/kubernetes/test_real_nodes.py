"""What only a node shows that really runs containers: the pods of a gang find each other by name, on two nodes; a
directory that a task leaves in a volume is registered, and found by the next one; an image with a bare Python has
the SDK; and no line of a log is lost when the node rotates it, nor when somebody deletes the pod."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

import anyio
import conftest  # noqa: F401  (for `harness`, also in the namespaces)
import pytest
from control_plane import ControlPlane, NotInstalled
from harness import RealDaemon
from images import BUSYBOX, PYTHON
from real_nodes import GATEWAY, NAMESPACES, programs, real_cluster
from test_kubernetes_daemon import until_succeeded

from ffd.client.client import Client

CONFIG = Path(__file__).parents[2] / "config" / "kubernetes"
LIMIT_S = 400  # it takes about a minute
LINES_COUNT, PARTS_COUNT = 60_000, 4
PART_COUNT = LINES_COUNT // PARTS_COUNT  # more than a node keeps in one file
REST_S = 4  # between two parts: the node looks at its files every 3 s
PORT = 7000
DAEMON = f"grpcs://{GATEWAY}:7443"
MEET = """
if [ $FFD_RANK = 0 ]; then
  hostname | nc -l -p $MASTER_PORT
  echo met=true > $FFD_OUTPUT
else
  until nc $MASTER_ADDR $MASTER_PORT < /dev/null 2> /dev/null; do sleep 0.2; done
fi
"""
COUNT = f"""
exec 2> /dev/null  # the shell says that it was terminated
k=0
trap 'echo "$k in all"; exit 0' TERM  # as a program that saves and leaves: it must be retried all the same
while [ $k -lt {LINES_COUNT} ]; do
  k=$((k + 1)); echo "$k lines were written by this program, whose node keeps a small part of them"
  [ $FFD_ATTEMPT != 1 ] || sleep 0.01
  [ $((k % {PART_COUNT})) = 1 ] || continue
  echo $FFD_ATTEMPT | nc {GATEWAY} {PORT} || true
  [ $k = 1 ] || sleep {REST_S}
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
    return {"text": "x" * size}  # more than $FFD_OUTPUT holds
"""
READ = "import ffd; assert ffd.get_input('work.text') == 'x' * 10_000 and 'sdk.zip' in ffd.__file__"
VOLUMES = [{"claim": "runs", "mount": "/runs"}]
DOCUMENT = {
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


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_gangs_meet_and_logs_are_whole_on_real_nodes(tmp_path: Path) -> None:
    if os.geteuid() or shutil.which("unshare") is None:
        pytest.skip("only root can run nodes, with unshare of util-linux")
    trial = subprocess.run(["unshare", *NAMESPACES, "ip", "link", "add", "type", "bridge"], capture_output=True)
    if trial.returncode:
        pytest.skip(f"nodes need namespaces and a bridge: {trial.stderr.decode().strip()}")
    try:
        programs()
    except NotInstalled as why:
        pytest.skip(str(why))
    command = ["unshare", *NAMESPACES, sys.executable, __file__, str(tmp_path)]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=LIMIT_S)
    _forget_groups(tmp_path)
    assert done.returncode == 0, done.stderr[-5000:]


def _forget_groups(folder: Path) -> None:
    """The control groups of containers outlive their processes."""
    for kind in ("containers", "sandboxes"):
        for one in folder.glob(f"node-*/containerd/io.containerd.grpc.v1.cri/{kind}/*"):
            for group in Path("/sys/fs/cgroup").glob(f"**/k8s.io/{one.name}"):
                group.rmdir()


def main(folder: Path) -> None:
    """In namespaces of its own."""
    with real_cluster(folder, 2) as plane:
        plane.kubectl("apply", "-k", str(CONFIG))
        plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
        (folder / "volume.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": volume(folder)}))
        plane.kubectl("apply", "-f", str(folder / "volume.json"))
        config, kubeconfig = folder / "ffd.toml", plane.access_of_daemon(folder / "kubeconfig")
        config.write_text(
            f'[daemon]\nruntime = "kubernetes"\nadvertise_to_tasks = "{DAEMON}"\n'
            'tls_cert = "tls.crt"\ntls_ca = "tls.crt"\ntls_key = "tls.key"\ntokens_file = "tokens.toml"\n'
            f'[kubernetes]\nkubeconfig = "{kubeconfig}"\nnamespace = "ffd"\nimage = "{BUSYBOX}"\n'
            'claims = ["runs"]\npod_tokens = true\n'
        )
        certify = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=ffd "
            f"-addext subjectAltName=IP:{GATEWAY} -keyout tls.key -out tls.crt"
        )
        subprocess.run(certify.split(), check=True)
        subprocess.run([sys.executable, "-m", "ffd.cli.main", "daemon", "token", "me", "--config", config], check=True)
        anyio.run(run_document, plane, RealDaemon(folder / "d", "--config", str(config), "--listen", DAEMON), folder)


def volume(folder: Path) -> list[dict[str, Any]]:
    """A directory that both nodes have, and the claim to it."""
    (folder / "runs").mkdir(mode=0o777)
    (folder / "runs").chmod(0o777)
    spec = {"accessModes": ["ReadWriteMany"], "storageClassName": ""}
    shared = {"capacity": {"storage": "1Gi"}, "hostPath": {"path": str(folder / "runs")}}
    asked = {"resources": {"requests": {"storage": "1Gi"}}, "volumeName": "runs"}
    return [
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "runs"}, "spec": {**spec, **shared}},
        {
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "runs", "namespace": "ffd"},
            "spec": {**spec, **asked},
        },
    ]  # fmt: skip


async def run_document(plane: ControlPlane, daemon: RealDaemon, folder: Path) -> None:
    await daemon.start()
    async with daemon.client() as client:
        name = str((await client.submit(json.dumps(DOCUMENT).encode())).workflow)
        logs = await read_logs(plane, client, name, folder)
        await until_succeeded(client, name)
    daemon.stop()
    written = {attempt: [int(line.split()[0]) for line in log.splitlines()] for attempt, log in logs.items()}
    assert written[2] == [*range(1, LINES_COUNT + 1), LINES_COUNT]
    count = written[1][-1]  # in the last line, which was written after TERM
    assert written[1] == [*range(1, count + 1), count]


async def read_logs(plane: ControlPlane, client: Client, name: str, folder: Path) -> dict[int, bytes]:
    """By attempt. The pod of the first is deleted before it has written all. It goes on when the first line of
    each part has arrived, however busy this machine is: the node gives nobody the file before the newest."""
    logs: dict[int, bytes] = defaultdict(bytes)
    rotated: set[str] = set()
    has_come: dict[int, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(0))

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await has_come[int(await reader.readline())].acquire()
        writer.close()

    async with await asyncio.start_server(answer, GATEWAY, PORT):
        async for batch in client.follow_log(name, "count"):
            if not logs:
                plane.kubectl("-n", "ffd", "delete", "pod", f"ffd-{name}-count-0-1-0", "--wait=false")
            for lines in batch.lines:
                known = -(-logs[lines.attempt].count(b"\n") // PART_COUNT)
                logs[lines.attempt] += lines.data
                if -(-logs[lines.attempt].count(b"\n") // PART_COUNT) > known:
                    has_come[lines.attempt].release()
            rotated |= {path.name.removesuffix(".gz") for path in folder.glob("node-*/logs/*count-0-2*/*/0.log.*")}
    assert len(rotated) >= PARTS_COUNT - 1, rotated
    return logs


if __name__ == "__main__":
    main(Path(sys.argv[1]))
