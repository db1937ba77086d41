"""The local runtime never assigns a GPU twice, even if a restarted daemon detects another list of devices."""

import asyncio
import random

import msgspec
import pytest
from support.conformance.gpu_machine import ONE, machine  # noqa: F401
from support.conformance.runtime_worlds import A, LocalWorld, launch_of, log_of

from ffd.core.cluster.capacity import could_host
from ffd.core.model import Place
from ffd.core.reports import InventoryReported, LaunchFailed
from ffd.plugins.runtime.local.gpus.positions import arranged
from ffd.plugins.runtime.local.host.machine import this_machine
from ffd.testing.builders import gpus
from ffd.testing.conformance.runtime import Wish, attempt_of, opened

pytestmark = pytest.mark.process
PRINT = 'echo "[$FFD_GPU_UUIDS]"'


def listing(letters: str) -> list[str]:
    return [f"H100, 81559, {index}, , Disabled, GPU-{letter}" for index, letter in enumerate(letters)]


async def devices_at(world, watched, name: str, positions) -> str:
    """Run a task on each position, and return the letters of the GPUs that they got."""
    letters = ""
    for position in positions:
        attempt = attempt_of(name, item=position)
        await watched.launch(launch_of(attempt, script=PRINT, resources=ONE, places=(Place("here", (position,)),)))
        await watched.exits(attempt)
        letters += log_of(world, attempt).decode().strip().removeprefix("[GPU-").removesuffix("]")
    return letters


@pytest.mark.parametrize(
    ("held", "present", "visible", "free", "afterwards"),
    [
        (1, "bcd", None, "cd", "bcd"),  # The first GPU fell off the bus.
        (3, "abcd", "2,3", "c", "cd"),
    ],
)
def test_restart_with_other_devices(tmp_path, machine, held, present, visible, free, afterwards):  # noqa: F811
    world = LocalWorld(tmp_path)
    holder = msgspec.structs.replace(world.order(A, Wish(waits=True)), resources=ONE, places=(Place("here", (held,)),))

    async def run() -> None:
        machine(listing("abcd"), None)
        async with opened(world) as watched:
            await watched.runtime.inventory()
            await watched.launch(holder)
            await world.ready(A, 0)
        machine(listing(present), visible)
        async with opened(world) as watched:
            (found,) = await watched.runtime.list()
            try:
                (node,) = await watched.runtime.inventory()
                assert await devices_at(world, watched, "beside", sorted(set(range(node.gpu_count)) - {held})) == free
                late = launch_of(attempt_of("late"), script=PRINT, resources=ONE, places=(Place("here", (3,)),))
                await watched.launch(late)
                await watched.until(lambda reports: any(isinstance(each, LaunchFailed) for each in reports))
            finally:
                await world.finish(found)
                await watched.exits(A)
            assert [each.kind for each in watched.reports if isinstance(each, LaunchFailed)] == ["evicted"]
            (node,) = next((each.nodes for each in watched.reports if isinstance(each, InventoryReported)), (node,))
            assert sorted(await devices_at(world, watched, "after", range(node.gpu_count))) == list(afterwards)

    asyncio.run(run())


def test_a_held_device_keeps_its_position_or_has_none():
    for seed in range(200):
        rng, held = random.Random(seed), []
        for _ in range(8):  # Each round is a restart, after which some replicas end and others start.
            detected = sorted(rng.sample("abcdef", rng.randint(0, 6)))
            order = arranged(detected, held)
            assert len(set(order)) == len(order) and set(order) <= set(detected), seed
            assert all(order.index(uuid) == position for position, uuid in held if uuid in order), seed
            assert set(detected) - set(order) <= {uuid for _, uuid in held}, seed
            assert held or order == tuple(detected), seed
            held = [each for each in (*held, *enumerate(order)) if rng.random() < 0.5]


@pytest.mark.parametrize(
    ("products", "accepted", "rejected"),
    [
        (["NVIDIA A100-SXM4-80GB"], ["A100", "A100-80GB", "a100-sxm4"], ["A100-40GB", "A10"]),
        (["NVIDIA GeForce RTX 4090"], ["4090", "RTX-4090"], ["RTX-409"]),
        (["NVIDIA A100-SXM4-80GB", "NVIDIA A100-SXM4-40GB"], ["A100", "A100-SXM4"], ["A100-80GB", "A100-40GB"]),
    ],
)
def test_requests_match_the_local_product(tmp_path, machine, products, accepted, rejected):  # noqa: F811
    machine([f"{name}, 40960, {index}, , Disabled, GPU-{index}" for index, name in enumerate(products)], None)
    node, _ = this_machine(tmp_path)
    assert node.gpu_type == accepted[0]
    assert [name for name in accepted + rejected if could_host(node, gpus(1, name))] == accepted
