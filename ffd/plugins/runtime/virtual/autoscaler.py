"""Spare nodes of a virtual cluster: they come when work waits for room, and go when their time is over.

So it behaves as a cluster with an autoscaler, or as a batch system that is asked for nodes: what needs neither can be
tried, and shown, on a laptop. Made by `virtual`. Never here: who goes where.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from msgspec.structs import replace

from ffd.core.cluster.node_capacity import NodeSpace, could_host
from ffd.core.effects import Waiting
from ffd.core.model import Node
from ffd.plugins.pretend import parse_pretend
from ffd.plugins.runtime.virtual.settings import VirtualSettings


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
        self._idle = [replace(node, name=f"spare-{node.name}") for node in nodes]
        self._coming: list[Node] = []

    def lend(self, waiting: tuple[Waiting, ...]) -> None:
        """Bring as many nodes as all of this needs, less those that are on their way. None for what takes longer than a
        spare node stays."""
        coming, life_ms = list(self._coming), self._settings.spare_life_ms
        for group in waiting:
            left = 0 if life_ms and group.duration_ms >= life_ms else group.gang.replicas * group.gang_count
            for node in [node for node in (*coming, *self._idle) if could_host(node, group.resources)]:
                if left <= 0:
                    break
                left -= NodeSpace(node).room(group.resources)
                if node in coming:
                    coming.remove(node)
                else:
                    self._idle.remove(node)
                    self._coming.append(node)
                    self._cluster.clock.call_later(self._settings.spare_start_ms, partial(self._come, node))

    def _come(self, node: Node) -> None:
        self._coming.remove(node)
        life_ms = self._settings.spare_life_ms
        ends_at_ms = self._cluster.clock.now_ms() + life_ms if life_ms else 0
        self._cluster.add_node(replace(node, ends_at_ms=ends_at_ms))
        if life_ms:
            self._cluster.clock.call_later(life_ms, partial(self._go, node))

    def _go(self, node: Node) -> None:
        self._cluster.lose_node(node.name)
        self._idle.append(node)
