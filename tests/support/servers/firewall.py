"""Drop the packets between test hosts, as a real network does: neither end gets a FIN, an RST or an ICMP error.

Each rule is in the receiver's network namespace, because the sender's kernel would report the drop to its socket.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

import pytest

from support.kubernetes.full_cluster import nft

TABLE = """
table ip faults {
    chain cut { type filter hook prerouting priority -300; }
    chain forgotten { type filter hook prerouting priority -300; }
}
"""


class Host(NamedTuple):
    """One end of a link.

    Attributes:
        address: An IPv4 address or network.
        enter: The command prefix that enters its network namespace. Without one, the host is in the namespace of this
            process, which must be the first of a test cluster.
        port: The only TCP port that belongs to it, or 0 for all.
    """

    address: str
    enter: tuple[str, ...] = ()
    port: int = 0

    def run(self, *command: object, input: str = "") -> str:
        assert self.enter or os.getpid() == 1, "refusing to change the network of the machine that runs the tests"
        done = subprocess.run([*self.enter, *map(str, command)], input=input, capture_output=True, text=True)
        assert done.returncode == 0, f"{command}: {done.stderr}"
        return done.stdout


def require_nftables() -> None:
    """Install `nft`, or skip the test. Call this outside the namespaces, which have no network."""
    if os.geteuid():
        pytest.skip("dropping packets needs root")
    probe = subprocess.run(["unshare", "--net", nft(), "--file", "-"], input=TABLE, capture_output=True, text=True)
    if probe.returncode:
        pytest.skip(f"dropping packets needs a kernel with nftables: {probe.stderr.strip()}")


@contextmanager
def one_way_cut(sender: Host, receiver: Host) -> Iterator[None]:
    """Drop the packets in one direction. The end of the block heals all cuts in the receiver's namespace."""
    _drop("cut", sender, receiver)
    try:
        yield
    finally:
        receiver.run(nft(), "flush chain ip faults cut")


@contextmanager
def cut(host: Host, *peers: Host) -> Iterator[None]:
    """Drop all packets between a host and its peers. Connections that outlast the block continue."""
    with ExitStack() as cuts:
        for peer in peers:
            cuts.enter_context(one_way_cut(host, peer))
            cuts.enter_context(one_way_cut(peer, host))
        yield


def forget_connections(host: Host, *peers: Host) -> None:
    """Silence the open connections between a host and its peers for good, like a NAT that restarts. New ones work."""
    connections = [ends for peer in peers for ends in _connections(host, peer)]
    assert connections, f"{host} has no connection to {peers}"
    for near, far in connections:
        _drop("forgotten", near, far)
        _drop("forgotten", far, near)


@contextmanager
def power_cut(host: Host, *peers: Host) -> Iterator[None]:
    """Hide a host from its peers, so that the block can kill its processes without closing their connections."""
    with cut(host, *peers):
        forget_connections(host, *peers)
        yield


def _connections(host: Host, peer: Host) -> Iterator[tuple[Host, Host]]:
    """Yield both ends of each of a host's connections to a peer."""
    ends = "src", f"{host.address}:{host.port or '*'}", "dst", f"{peer.address}:{peer.port or '*'}"
    for line in host.run("ss", "--no-header", "--tcp", "--numeric", "state", "established", *ends).splitlines():
        near_port, far_port = (int(end.rpartition(":")[2]) for end in line.split()[2:4])
        yield host._replace(port=near_port), peer._replace(port=far_port)


def _drop(chain: str, sender: Host, receiver: Host) -> None:
    match = f"ip saddr {sender.address} ip daddr {receiver.address}"
    if sender.port:
        match += f" tcp sport {sender.port}"
    if receiver.port:
        match += f" tcp dport {receiver.port}"
    receiver.run(nft(), "--file", "-", input=f"{TABLE}add rule ip faults {chain} {match} drop\n")
