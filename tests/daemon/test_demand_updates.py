"""The runtime hears of a change in demand even if the change commits nothing, such as a new list of node pools."""

import anyio
import pytest
from support.daemon.world import World, leader_term, run, submit, task

from ffd.core.effects import Waiting
from ffd.core.model import Node, NodePool, RuntimeQuota
from ffd.core.reports import NodePoolsReported
from ffd.plugins.runtime.virtual.runtime import VirtualRuntime
from ffd.testing.builders import gpus

POOL = NodePool("h100", Node("", "H100", 8, cpu_millis=8_000, labels={"pool": "h100"}), 8, {"pool": "h100"})


def test_pools_and_quotas_update_the_demand(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[list[str]] = []

    async def record(self: VirtualRuntime, waiting: tuple[Waiting, ...]) -> None:
        sent.append([each.pool for each in waiting])

    async def scenario() -> None:
        world = World()
        async with world.daemon() as daemon:
            await submit(daemon, task("a", resources=gpus(8)))
            for quotas, expected in (((), ["h100"]), ((RuntimeQuota("q", {"gpu_count": 4}),), [])):
                await anyio.sleep(5)
                await leader_term(daemon).inbox.report([NodePoolsReported((POOL,), quotas)])
                await anyio.sleep(2)
                assert sent[-1] == expected

    monkeypatch.setattr(VirtualRuntime, "demand", record)
    run(scenario)()
