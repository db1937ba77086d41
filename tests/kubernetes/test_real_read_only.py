"""On a real kubelet, reading a `read_only` claim leaves the owner and permissions of its files alone."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

import anyio
import conftest  # noqa: F401  (makes `harness` importable when this file runs as a script)
import pytest
from harness import RealDaemon
from images import BUSYBOX
from real_nodes import real_cluster
from test_kubernetes_daemon import until_succeeded
from test_real_nodes import CONFIG, run_in_namespaces, volume

OTHER_USER = 2000


@pytest.mark.timeout(900)
def test_read_only_claim_keeps_its_ownership(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    persistent, claim = volume(directory)
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    persistent["spec"]["local"] = persistent["spec"].pop("hostPath")  # The kubelet never applies fsGroup to a hostPath.
    persistent["spec"]["nodeAffinity"] = {"required": {"nodeSelectorTerms": [anywhere]}}
    data = directory / "runs" / "data"
    data.write_text("rows")
    data.chmod(0o644)
    os.chown(data, OTHER_USER, OTHER_USER)
    with real_cluster(directory, 1) as plane:
        plane.kubectl("apply", "-k", str(CONFIG))
        plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
        manifest, config = directory / "volume.json", directory / "ffd.toml"
        manifest.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": [persistent, claim]}))
        plane.kubectl("apply", "-f", str(manifest))
        kubeconfig = plane.write_daemon_kubeconfig(directory / "kubeconfig")
        config.write_text(
            f'[daemon]\nruntime = "kubernetes"\n[kubernetes]\nkubeconfig = "{kubeconfig}"\nnamespace = "ffd"\n'
            f'image = "{BUSYBOX}"\nclaims = ["runs"]\n'
        )
        anyio.run(read_twice, RealDaemon(directory / "d", "--config", str(config)), data)


async def read_twice(daemon: RealDaemon, data: Path) -> None:
    """The second, writable mount shows that this kubelet does apply fsGroup to the volume."""
    await daemon.start()
    async with daemon.client() as client:
        for read_only, expected in ((True, (OTHER_USER, 0o644)), (False, (1000, 0o664))):
            storage = {"claim": "runs", "mount": "/data", "read_only": read_only}
            source = json.dumps({"storage": storage, "tasks": {"read": {"run": "cat /data/data"}}})
            await until_succeeded(client, str((await client.submit(source.encode())).workflow))
            assert (data.stat().st_gid, data.stat().st_mode & 0o777) == expected
    daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
