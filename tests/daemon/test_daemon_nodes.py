"""Test cordon, drain and quarantine through a complete daemon, including across restarts."""

from contextlib import aclosing

import pytest
from support.daemon.world import World, ended, lasting, run, submit

from ffd.core.commands import Cordon, Drain, NodesMarked, Uncordon
from ffd.core.model import Node
from ffd.daemon.app import Daemon
from ffd.daemon.offline.fsck import check
from ffd.errors import Refusal
from ffd.host.config.settings import Scheduling
from ffd.plugins.store.memory import MemoryStore


async def wait_for_event(daemon: Daemon, kind: str, workflow: int = 0) -> None:
    """Wait until the event log contains an event of `kind`."""
    async with aclosing(daemon.engine.watch(workflow, "0.0")) as stream:
        async for page in stream:
            if any(event.kind == kind for event in page.events):
                return


def two_nodes() -> World:
    world = World(node_slots=1)
    world.cluster.nodes["n1"] = Node("n1", cpu_millis=64_000, slot_count=1)
    return world


@run
async def test_cordon_survives_a_restart() -> None:
    world = two_nodes()
    async with world.daemon() as daemon:
        marked = await daemon.engine.ask(Cordon(nodes=("n0",), by="ann", why="disk", key="k", payload_digest="d"))
        assert marked == NodesMarked(("n0",))
    async with world.daemon(owner="two") as daemon:
        assert {page.name: page.state for page in await daemon.engine.nodes()} == {"n0": "cordoned", "n1": "ready"}
        assert (await daemon.engine.node("n0")).node.why == "cordoned by ann: disk"
        repeated = await daemon.engine.ask(Cordon(nodes=("n0",), by="ann", why="disk", key="k", payload_digest="d"))
        assert repeated == NodesMarked(("n0",), duplicate=True)
        assert "ffd_closed_nodes 1.0" in daemon.engine.metrics()
        accepted = await submit(daemon, lasting("a", "1s"), lasting("b", "1s"))
        assert await ended(daemon, accepted.workflow) == "succeeded"
        assert {page.nodes for page in await daemon.engine.tasks(accepted.workflow)} <= {("n1",), ()}
        with pytest.raises(Refusal, match="node 'n9' not found"):
            await daemon.engine.ask(Cordon(nodes=("n9",)))
    assert await check(MemoryStore(world.database)) == []


@run
async def test_drain_moves_running_tasks_as_previewed() -> None:
    world = two_nodes()
    async with world.daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "1m"))
        await wait_for_event(daemon, "AttemptRunning", accepted.workflow)
        (busy_node,) = [page.name for page in await daemon.engine.nodes() if page.slot_used_count]
        preview = await daemon.engine.preview_drain((busy_node,), {}, None)
        (stop,) = preview.stops
        assert (stop.task, stop.attempt, stop.elsewhere) == ("a", 1, ("n1" if busy_node == "n0" else "n0",))
        assert {page.state for page in await daemon.engine.nodes()} == {"ready"}, "a preview changes nothing"
        assert await daemon.engine.ask(Drain(nodes=(busy_node,))) == NodesMarked((busy_node,), stopping_count=1)
        assert await ended(daemon, accepted.workflow) == "succeeded"
        (item,) = await daemon.engine.items(accepted.workflow, "a")
        assert (item.attempt, item.user_failures, item.infra_failures) == (2, 0, 0)
        assert {page.name: page.state for page in await daemon.engine.nodes()}[busy_node] == "cordoned"


@run
async def test_quarantine_timer_survives_a_restart() -> None:
    world, scheduling = two_nodes(), Scheduling(quarantine_failures_count=1)
    async with world.daemon(scheduling=scheduling) as daemon:
        accepted = await submit(daemon, lasting("a", "1h"))
        await wait_for_event(daemon, "AttemptRunning", accepted.workflow)
        (busy_node,) = [page.name for page in await daemon.engine.nodes() if page.slot_used_count]
        world.cluster.lose_node(busy_node)
        world.cluster.add_node(Node(busy_node, cpu_millis=64_000, slot_count=1))
        await wait_for_event(daemon, "NodeQuarantined")
        assert {page.name: page.state for page in await daemon.engine.nodes()}[busy_node] == "quarantined"
    async with world.daemon(owner="two", scheduling=scheduling) as daemon:
        await wait_for_event(daemon, "NodeOnProbation")
        assert {page.name: page.state for page in await daemon.engine.nodes()}[busy_node] == "probation"
        await daemon.engine.ask(Uncordon(nodes=(busy_node,)))
        assert {page.state for page in await daemon.engine.nodes()} == {"ready"}
        assert await ended(daemon, accepted.workflow) == "succeeded"
