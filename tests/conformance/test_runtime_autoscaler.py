"""Tests for the virtual cluster's autoscaler, which adds spare nodes for a limited time."""

from collections.abc import Callable

from ffd.core.effects import Waiting
from ffd.core.model import Node
from ffd.core.spec import Gang, Resources
from ffd.plugins.runtime.virtual.autoscaler import SpareNodes
from ffd.plugins.runtime.virtual.runtime import VirtualCluster
from ffd.plugins.runtime.virtual.settings import VirtualSettings

SETTINGS = VirtualSettings(spare="4x8:H100", spare_start_ms=10, spare_life_ms=1_000)


class Clock:
    """A clock that the test advances manually."""

    def __init__(self) -> None:
        self.at_ms = 5_000
        self.calls: list[tuple[float, Callable[[], None]]] = []

    def now_ms(self) -> int:
        return self.at_ms

    def call_later(self, delay_ms: float, call: Callable[[], None]) -> None:
        self.calls.append((self.at_ms + delay_ms, call))

    def advance_ms(self, ms: int) -> None:
        self.at_ms += ms
        due, self.calls = [c for c in self.calls if c[0] <= self.at_ms], [c for c in self.calls if c[0] > self.at_ms]
        for _, call in due:
            call()


def waiting(gang_count: int, duration_ms: int = 0) -> Waiting:
    return Waiting(Resources(gpu_count=8), Gang(replicas=2), gang_count, duration_ms)


def test_spare_nodes_are_added_on_demand_and_removed_on_expiry() -> None:
    clock = Clock()
    cluster = VirtualCluster((Node("own"),), clock=clock)
    spare = SpareNodes(cluster, SETTINGS)

    def expiry_times() -> list[int]:
        return [node.ends_at_ms for node in cluster.inventory() if node.name != "own"]

    spare.scale_up(())
    spare.scale_up((waiting(1, duration_ms=1_000),))
    assert not clock.calls, "no pending gang can finish within a spare node's lifetime"
    spare.scale_up((waiting(1),))
    spare.scale_up((waiting(1),))
    assert expiry_times() == [] and len(clock.calls) == 2, "a repeated request must not add more nodes"
    clock.advance_ms(10)
    assert expiry_times() == [6_010, 6_010]
    spare.scale_up((waiting(5),))
    clock.advance_ms(10)
    assert len(expiry_times()) == 4, "only four spare nodes exist"
    clock.advance_ms(990)
    assert len(expiry_times()) == 2
    spare.scale_up((waiting(1),))
    clock.advance_ms(10)
    assert expiry_times() == [7_020, 7_020], "expired nodes can be added again"
