"""When nodes count as lost, at the beginning and end of an outage and in small clusters. The tests control time."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest
from anyio.lowlevel import checkpoint

from ffd.plugins.runtime.kubernetes.client.health import Health
from ffd.plugins.runtime.kubernetes.client.objects import KubeNode
from ffd.plugins.runtime.kubernetes.inventory import node_loss
from ffd.plugins.runtime.kubernetes.inventory.nodes import Use, node_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings


class Cluster:
    """Ready nodes with the default limits. The first `control_count` are dedicated to the control plane."""

    def __init__(self, patch: pytest.MonkeyPatch, count: int, control_count: int = 0, pools: tuple = ()) -> None:
        self.now_s, self.lost, self._control_count = 1, set(), control_count
        self._alarms: dict[int, asyncio.Event] = {}
        patch.setattr(node_loss, "time", SimpleNamespace(time=lambda: self.now_s))
        timers = SimpleNamespace(sleep=self._sleep, get_running_loop=asyncio.get_running_loop)
        patch.setattr(node_loss, "asyncio", timers)
        api = SimpleNamespace(health=Health(), call=lambda *_: checkpoint())
        settings = SimpleNamespace(lost_ms=20_000, outage_ms=3_600_000, pools=pools)
        self._loss = node_loss.NodeLoss(
            api, settings, lambda: False, lambda name, _: self.lost.add(int(name)), lambda *_: None
        )
        self.mark("True", *range(count))

    async def _sleep(self, seconds: float) -> None:
        await self._alarms.setdefault(self.now_s + int(seconds), asyncio.Event()).wait()

    def mark(self, status: str, *numbers: int) -> None:
        for number in numbers:
            taints = [{"key": node_loss.CONTROL_PLANE}] if number < self._control_count else []
            conditions = [{"type": "Ready", "status": status}]
            node = {"metadata": {"name": str(number)}, "spec": {"taints": taints}, "status": {"conditions": conditions}}
            self._loss.update(msgspec.convert(node, KubeNode), True)

    async def wait(self, seconds: int) -> None:
        await checkpoint()
        for _ in range(seconds):
            self.now_s += 1
            if alarm := self._alarms.pop(self.now_s, None):
                alarm.set()
                for _ in range(3):
                    await checkpoint()


@pytest.mark.parametrize(("failed_count", "lost_count"), [(160, 0), (16, 16)])
def test_no_node_is_lost_while_more_are_being_marked(failed_count, lost_count, monkeypatch) -> None:
    async def scenario() -> None:
        cluster = Cluster(monkeypatch, 160)
        for number in range(failed_count):
            cluster.mark("Unknown", number)
            await cluster.wait(1)
        await cluster.wait(40)
        assert len(cluster.lost) == lost_count

    asyncio.run(scenario())


def test_nodes_get_time_to_reconnect_after_an_outage_longer_than_outage_ms(monkeypatch) -> None:
    async def scenario() -> None:
        cluster = Cluster(monkeypatch, 4)
        cluster.mark("Unknown", 0, 1, 2, 3)
        await cluster.wait(4_019)
        cluster.mark("True", 0)
        await cluster.wait(5)
        assert not cluster.lost
        await cluster.wait(3_620)
        assert cluster.lost == {1, 2, 3}

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("count", "control_count", "pools", "failed", "lost_after_s"),
    [
        (2, 0, (), {1}, 20),
        (1, 0, (), {0}, None),
        (1, 0, ("gpus",), {0}, 3_600),
        (5, 3, (), {4}, 20),
        (5, 3, (), {3, 4}, 3_600),
        (5, 3, (), {0}, 20),
    ],
)
def test_small_clusters(count, control_count, pools, failed, lost_after_s, monkeypatch) -> None:
    async def scenario() -> None:
        cluster = Cluster(monkeypatch, count, control_count, pools)
        cluster.mark("Unknown", *failed)
        await cluster.wait((lost_after_s or 8_000) - 1)
        assert not cluster.lost
        await cluster.wait(1)
        assert cluster.lost == (failed if lost_after_s else set())

    asyncio.run(scenario())


def test_a_condition_with_a_prefix_becomes_a_taint_that_a_pod_can_tolerate() -> None:
    conditions = [{"type": "Ready", "status": "True"}, {"type": "example.com/GpuLost", "status": "True"}]
    node = msgspec.convert({"metadata": {"name": "n"}, "status": {"conditions": conditions}}, KubeNode)
    settings = KubernetesSettings(unhealthy_conditions=("example.com/GpuLost",))
    assert node_of(node, Use(), settings).taints == ("ffd/GpuLost",)
