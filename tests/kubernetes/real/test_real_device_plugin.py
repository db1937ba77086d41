"""A node keeps its problem after a real kubelet has given up on its device plugin, which takes five minutes."""

import json
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.forked_cli import run_ffd
from support.kubernetes import device_plugin
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import kubelet_pid, real_cluster
from support.waiting import eventually

pytestmark = pytest.mark.full

NODE = "127.0.0.1"
STATUS_PERIOD_S = 10  # between the kubelet's updates of its node


@pytest.mark.timeout(1200)
def test_a_dead_device_plugin_stays_a_problem(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=900)


@contextmanager
def plugin(resource: str) -> Iterator[None]:
    with subprocess.Popen([sys.executable, "-m", device_plugin.__name__, resource, str(kubelet_pid(NODE))]) as process:
        try:
            yield
        finally:
            process.kill()


def check(address: str, kubectl: Callable[..., Any]) -> None:
    def until(is_reached: Callable[[Any], Any]) -> Any:
        def read() -> Any:
            time.sleep(STATUS_PERIOD_S)
            (node,) = json.loads(run_ffd("--address", address, "nodes", "-o", "json").stdout)
            return is_reached(node) and node

        return eventually(read, timeout_s=400)

    with plugin("nvidia.com/gpu"):
        until(lambda node: node["gpu_count"] == 8 and not node["problems"])
    (first,) = until(lambda node: node["problems"])["problems"]
    assert "withdrawn 8 of 8 GPUs" in first["evidence"]
    (later,) = until(lambda node: node["problems"] != [first])["problems"]
    assert (later["kind"], later["since_at_ms"]) == ("gpu-withdrawn", first["since_at_ms"])

    advice = shlex.split(later["evidence"].split("`")[1])
    kubectl(*advice[1:])
    time.sleep(2 * STATUS_PERIOD_S)  # The kubelet must not restore the resource.
    until(lambda node: not node["problems"])

    kubectl(*(word.replace("null", '"0"') for word in advice[1:]))
    until(lambda node: node["problems"])
    with plugin("nvidia.com/mig-1g.10gb"):
        until(lambda node: not node["problems"])


def main(directory: Path) -> None:
    with real_cluster(directory, 1, gpus_count=0, with_python=False) as plane:
        plane.kubectl("label", "node", NODE, "nvidia.com/gpu.product=NVIDIA-H100")
        daemon = configure_daemon(plane, directory, "")
        anyio.run(daemon.start)
        try:
            check(daemon.address, plane.kubectl)
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
