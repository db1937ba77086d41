"""Test on real kubelets that a large gang gets its hosts from a ConfigMap, which disappears with its pods."""

import sys
from pathlib import Path

import anyio
import pytest
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.waiting import eventually

import ffd
from ffd.plugins.runtime.kubernetes.lifecycle.host_maps import MAX_INLINE_COUNT

pytestmark = [pytest.mark.server, pytest.mark.full]

SIZE = MAX_INLINE_COUNT + 1
HOSTS = [f"ffd-1-t-0-1-{rank}.ffd" for rank in range(SIZE)]
TASK = {
    "gang": SIZE,
    "resources": {"cpus": "10m"},
    "env": {"HOSTS": ",".join(HOSTS), "LINES": "".join(f"{host} slots=1\n" for host in HOSTS)},
    "run": 'echo "$FFD_HOSTS" && test "$FFD_HOSTS" = "$HOSTS" && test "$(cat "$FFD_HOSTFILE"; echo .)" = "$LINES."',
}


@pytest.mark.timeout(600)
def test_every_replica_reads_the_hosts(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    with real_cluster(directory, 2, with_python=False) as plane:

        def has_host_map() -> bool:
            return "-hosts-" in plane.kubectl("get", "configmaps", "-n", "ffd", "-o", "name")

        daemon = configure_daemon(plane, directory, f'image = "{BUSYBOX}"\n')
        anyio.run(daemon.start)
        try:
            run = ffd.connect(daemon.address).submit({"tasks": {"t": TASK}})
            eventually(has_host_map)
            run.wait(240, check=True)
            assert run["t"].logs().count(",".join(HOSTS)) == SIZE
            eventually(lambda: not has_host_map())
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
