"""Test that a pod's log continues at the same offsets on a head node that shares only the cold store."""

from __future__ import annotations

import pytest
from support.kubernetes.kubernetes_world import A, KubernetesWorld, in_cluster
from support.kubernetes.log_hand_over import ColdStore, lead_from

from ffd.plugins._blobs.memory import MemoryBlobStore
from ffd.plugins._logs.tiered import TieredLogs
from ffd.testing.conformance.runtime import launched_waiting, opened

pytestmark = [pytest.mark.process, pytest.mark.safety]


async def until(logs: TieredLogs, end: bytes) -> None:
    while not (chunk := await logs.hot.read(A, 0, 0, 1_000)).data.endswith(end):
        await logs.hot.wait(A, 0, chunk.next_offset, 10_000)
    await logs.hot.close()


@in_cluster
async def test_log_continues_on_another_head_node(world: KubernetesWorld) -> None:
    cold = ColdStore(MemoryBlobStore())
    logs = lead_from(world, "a", cold)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        await world.nodes.write(world.name(A), "one", "two")
        await until(logs, b"two\n")
        await world.nodes.write(world.name(A), "three")
        await until(logs, b"three\n")
        await logs.ship(A)
        await world.nodes.write(world.name(A), "never shipped by the first leader")
    pod = world.nodes.pod(world.name(A))
    pod.lines = pod.lines[1:]  # the node no longer has the beginning, so collecting from scratch would be wrong
    cold.failures_count = 1
    logs = lead_from(world, "b", cold)
    async with opened(world) as watched:
        (found,) = await watched.runtime.list()
        await until(logs, b"leader\n")
        await world.nodes.write(world.name(A), "last")
        await world.finish(found)
        await watched.exits(A)
    expected = b"one\ntwo\nthree\nnever shipped by the first leader\nlast\n"
    for node in "abc":  # the end was shipped before the exit was reported
        assert (await lead_from(world, node, cold).read(A, 0, 0, 1_000)).data == expected
