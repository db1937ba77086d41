"""Two daemons, Postgres and real kubelets lose no work when their links go silent (see `network_scenario`)."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.e2e.network_scenario import Fault, HealthyRun, Site
from support.kubernetes.head_nodes import (
    API_SERVER,
    DATABASE,
    HEADS,
    KUBELET_CLIENT,
    KUBELETS,
    LAPTOP,
    PODS,
    HeadNodes,
    head_nodes,
)
from support.kubernetes.kubelet_scripts import VOLUMES, run_in_namespaces
from support.servers.firewall import cut, forget_connections, power_cut, require_nftables
from support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.postgres, pytest.mark.safety]


def test_silent_links_and_power_cuts_lose_no_work(tmp_path: Path) -> None:
    require_nftables()
    run_in_namespaces(__file__, tmp_path, limit_s=3_000)


@contextmanager
def api_server_off(heads: HeadNodes) -> Iterator[None]:
    with power_cut(API_SERVER, *HEADS):
        command = heads.plane.kill_api_server()
        yield
    heads.plane.start_api_server(command)


@contextmanager
def leader_off(heads: HeadNodes, run: HealthyRun) -> Iterator[None]:
    """Keep the first address of the daemons' name silent until the tasks and the client have found the second."""
    leader = heads.leader()
    with power_cut(leader, API_SERVER, DATABASE, LAPTOP, *PODS):
        heads.kill(leader)
        yield
        run.await_progress()
    heads.start(leader)


@contextmanager
def leader_without_database(heads: HeadNodes) -> Iterator[None]:
    leader = heads.leader()
    with cut(leader, DATABASE):
        yield
        eventually(lambda: heads.leader() != leader, what="the takeover")


def main(directory: Path) -> None:
    with head_nodes(directory) as heads:
        run = HealthyRun(Site(heads.ffd, heads.laptop_command, directory / "runs", "/runs", {"volumes": VOLUMES}))
        leader = heads.leader
        faults = [
            Fault("the leader loses power", lambda: leader_off(heads, run), stops_daemon=True),
            Fault("the API server loses power", lambda: api_server_off(heads)),
            Fault("the leader is cut off from the API server", lambda: cut(leader(), API_SERVER)),
            Fault("the API server is cut off from the kubelets", lambda: cut(KUBELET_CLIENT, KUBELETS)),
            Fault("the leader is cut off from the pods", lambda: cut(leader(), *PODS)),
            Fault("the leader is cut off from Postgres", lambda: leader_without_database(heads), stops_daemon=True),
            Fault("the laptop is cut off", lambda: cut(LAPTOP, *HEADS)),
            Fault(
                "all of the leader's connections die",
                lambda: forget_connections(leader(), API_SERVER, DATABASE, LAPTOP, *PODS),
                stops_daemon=True,
            ),
            Fault("the connections to the kubelets die", lambda: forget_connections(KUBELET_CLIENT, KUBELETS)),
        ]
        run.check(faults)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
