"""A simulated autoscaler for the virtual cluster.

Spare nodes join when tasks are waiting for capacity and leave when their lifetime ends. This makes it possible to test
and demonstrate autoscaling, or nodes requested from a batch system, on a laptop.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from msgspec.structs import replace

from ffd.core.cluster.node_capacity import NodeCapacity, could_host
from ffd.core.effects import Waiting
from ffd.core.model import Node
from ffd.plugins.runtime.virtual.settings import VirtualSettings
from ffd.plugins.support.pretend import parse_pretend


class Clock(Protocol):
    def now_ms(self) -> int: ...
    def call_later(self, delay_ms: float, call: Callable[[], None]) -> Any: ...


class Cluster(Protocol):
    clock: Clock

    def add_node(self, node: Node) -> None: ...
    def lose_node(self, name: str) -> None: ...


class SpareNodes:
    def __init__(self, cluster: Cluster, settings: VirtualSettings) -> None:
        nodes = parse_pretend(settings.spare) if settings.spare else ()
        self._cluster = cluster
        self._settings = settings
        self.nodes = tuple(replace(node, name=f"spare-{node.name}") for node in nodes)
        self._idle = list(self.nodes)
        self._starting: list[Node] = []

    def scale_up(self, waiting: tuple[Waiting, ...]) -> None:
        """Start enough spare nodes for the pending tasks (`waiting`), counting the nodes that are already starting.

        A spare node may leave the cluster after a configured lifetime, so tasks that would not finish by then are
        ignored.
        """
        starting, life_ms = list(self._starting), self._settings.spare_life_ms
        demands = [
            (request, replicas * group.gang_count)
            for group in waiting
            if not life_ms or group.duration_ms < life_ms
            for request, replicas in [(role.resources, role.replicas) for role in group.gang.roles]
            or [(group.resources, group.gang.replicas)]
        ]
        for request, unplaced in demands:
            for node in [node for node in (*starting, *self._idle) if could_host(node, request)]:
                if unplaced <= 0:
                    break
                unplaced -= NodeCapacity(node).fit_count(request)
                if node in starting:
                    starting.remove(node)
                else:
                    self._idle.remove(node)
                    self._starting.append(node)
                    self._cluster.clock.call_later(self._settings.spare_start_ms, partial(self._add_node, node))

    def _add_node(self, node: Node) -> None:
        self._starting.remove(node)
        life_ms = self._settings.spare_life_ms
        ends_at_ms = self._cluster.clock.now_ms() + life_ms if life_ms else 0
        self._cluster.add_node(replace(node, ends_at_ms=ends_at_ms))
        if life_ms:
            self._cluster.clock.call_later(life_ms, partial(self._expire_node, node))

    def _expire_node(self, node: Node) -> None:
        self._cluster.lose_node(node.name)
        self._idle.append(node)
