"""Test on real kubelets with real DNS that gangs find their peers, in bursts and through an upgrade."""

import json
import os
import subprocess
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.releases import NEWEST, ROOT, install, unpack_release
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import VOLUMES, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.waiting import eventually

import ffd

pytestmark = [pytest.mark.server, pytest.mark.full]

BURST_COUNT = 4
WAIT_S = 240
# Each replica serves its host name, and `meet` fetches that of every peer. It leaves a file for each meeting.
MEET = """
mkdir -p "$HOME/www" && hostname > "$HOME/www/name" && busybox httpd -p 8000 -h "$HOME/www"
meet() {
    peers=$(echo "$FFD_HOSTS" | tr , ' ')
    for peer in $peers; do
        until [ "$(busybox wget -qO- "http://$peer:8000/name")" = "${peer%%.*}" ]; do sleep 1; done
        [ "${peer%%.*}" != "$(hostname)" ] || own=$peer
    done
    touch "/runs/$1.$own"
    for peer in $peers; do until [ -e "/runs/$1.$peer" ]; do sleep 1; done; done
}
"""
# The pause lets the DNS records of the previous step expire.
STEPS = (
    'for step in old upgraded replaced; do until [ -e "/runs/$step" ]; do sleep 1; done; sleep 6; meet "$step"; done'
)
# A pod outside a gang has its own name in /etc/hosts.
BY_OWN_NAME = 'busybox wget -qO- "http://$(hostname):8000/name" "http://$(hostname -f):8000/name"'


@pytest.mark.timeout(1000)
def test_gangs_find_their_peers(tmp_path: Path) -> None:
    unpack_release(NEWEST, tmp_path / "old")
    run_in_namespaces(__file__, tmp_path, limit_s=900)


def workflow(script: str, count: int = 1, **fields: int) -> dict[str, object]:
    task = {"resources": {"cpus": "10m"}, "volumes": VOLUMES, "run": MEET + script, **fields}
    return {"tasks": {f"t{number}": task for number in range(count)}}


def run(document: dict[str, object]) -> None:
    ffd.connect().submit(document).wait(WAIT_S, check=True)


def subdomains(meeting: str) -> list[str]:
    """Return the subdomain of each replica that has reached all its peers."""
    return [path.suffix[1:] for path in Path("runs").glob(f"{meeting}.*")]


def meet_again(step: str) -> None:
    Path("runs", step).touch()
    eventually(lambda: subdomains(step) == ["ffd"] * 2, what=step, timeout_s=WAIT_S)


def selectors(plane: ControlPlane) -> list[dict[str, str]]:
    services = json.loads(plane.kubectl("-n", "ffd", "get", "services", "-o", "json"))["items"]
    return [service["spec"]["selector"] for service in services]


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    with real_cluster(directory, 2, with_python=False) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{BUSYBOX}"\nclaims = ["runs"]\n')
        os.environ |= {"PYTHONPATH": str(directory / "site"), "FFD_ADDRESS": daemon.address}
        config = directory / "ffd.toml"
        settings = config.read_text()

        install(directory / "old")
        anyio.run(daemon.start)
        old_client = [sys.executable, "-m", "ffd", "submit", "-"]  # PYTHONPATH selects the installed release.
        subprocess.run(old_client, input=json.dumps(workflow(STEPS, gang=2)), text=True, check=True)
        meet_again("old")
        assert daemon.stop() == 0

        install(ROOT)
        anyio.run(daemon.start)
        meet_again("upgraded")

        plane.kubectl("-n", "ffd", "delete", "service", "ffd")
        meet_again("replaced")
        assert selectors(plane) == [{"ffd/owner": "ffd", "ffd/service": "ffd"}]
        run(workflow(BY_OWN_NAME))
        run(workflow("meet shared", BURST_COUNT, gang=2))
        assert subdomains("shared") == ["ffd"] * 2 * BURST_COUNT
        assert daemon.stop() == 0

        config.write_text(f"{settings}gang_services = true\n")
        anyio.run(daemon.start)
        run(workflow("meet own", BURST_COUNT, gang=2))
        assert len(set(subdomains("own")) - {"ffd"}) == BURST_COUNT
        eventually(lambda: len(selectors(plane)) == 1, timeout_s=WAIT_S)
        eventually(lambda: not plane.kubectl("-n", "ffd", "get", "pods", "-o", "name"), timeout_s=WAIT_S)
        assert daemon.stop() == 0


if __name__ == "__main__":
    main(Path(sys.argv[1]))
