"""Spare nodes of the virtual cluster: as many as are needed, for as long as they are lent."""

from __future__ import annotations

from collections.abc import Callable

from ffd.core.effects import Waiting
from ffd.core.model import Node
from ffd.core.spec import Gang, Resources
from ffd.plugins.runtime.virtual.autoscaler import SpareNodes
from ffd.plugins.runtime.virtual.runtime import VirtualCluster
from ffd.plugins.runtime.virtual.settings import VirtualSettings

SETTINGS = VirtualSettings(spare="4x8:H100", spare_start_ms=10, spare_life_ms=1_000)


class Clock:
    """Time that moves when it is told to."""

    def __init__(self) -> None:
        self.at_ms = 5_000
        self.calls: list[tuple[float, Callable[[], None]]] = []

    def now_ms(self) -> int:
        return self.at_ms

    def call_later(self, delay_ms: float, call: Callable[[], None]) -> None:
        self.calls.append((self.at_ms + delay_ms, call))

    def pass_ms(self, ms: int) -> None:
        self.at_ms += ms
        due, self.calls = [c for c in self.calls if c[0] <= self.at_ms], [c for c in self.calls if c[0] > self.at_ms]
        for _, call in due:
            call()


def waiting(gang_count: int, duration_ms: int = 0) -> Waiting:
    return Waiting(Resources(gpu_count=8), Gang(replicas=2), gang_count, duration_ms)


def test_as_many_come_as_are_needed_and_go_when_their_time_is_over() -> None:
    clock = Clock()
    cluster = VirtualCluster((Node("own"),), clock=clock)
    spare = SpareNodes(cluster, SETTINGS)

    def there() -> list[int]:
        return [node.ends_at_ms for node in cluster.inventory() if node.name != "own"]

    spare.scale_up(())
    spare.scale_up((waiting(1, duration_ms=1_000),))
    assert not clock.calls, "nothing waits, or it takes longer than a spare node stays"
    spare.scale_up((waiting(1),))
    spare.scale_up((waiting(1),))
    assert there() == [] and len(clock.calls) == 2, "told again, it needs no more"
    clock.pass_ms(10)
    assert there() == [6_010, 6_010]
    spare.scale_up((waiting(5),))
    clock.pass_ms(10)
    assert len(there()) == 4, "there are no more"
    clock.pass_ms(990)
    assert len(there()) == 2
    spare.scale_up((waiting(1),))
    clock.pass_ms(10)
    assert there() == [7_020, 7_020], "they can be lent again"
