"""`ffd why` answers at once with the cause of a store outage, however the workflow is named."""

import anyio
import pytest
from support.daemon.world import FaultyStore, World, lasting, submit

from ffd.api.access import Access
from ffd.api.limits import ApiLimits
from ffd.errors import Unavailable
from ffd.plugins.ports import Principal
from ffd.testing.simloop import simulate


@pytest.mark.parametrize("ref", ["wf", "wf.1", "1", "@latest"])
@pytest.mark.parametrize("reads_hang", [False, True])
@pytest.mark.parametrize("outage_s", [3, 60])  # before and after the lease expires
def test_why_explains_an_outage(ref: str, reads_hang: bool, outage_s: int) -> None:
    async def fail(*arguments: object) -> None:
        raise Unavailable("the server is down")

    async def hang(*arguments: object) -> None:
        await anyio.sleep_forever()

    async def scenario() -> None:
        world = World()
        store = FaultyStore(world.database)
        async with world.daemon(world.deps(store)) as daemon:
            await submit(daemon, lasting("a", "1h"))
            access = Access(daemon.engine, Principal("me", admin=True), ApiLimits())
            await anyio.sleep(1)
            vars(store).update(hold=fail, list_workflows=hang if reads_hang else fail)
            await anyio.sleep(outage_s)
            with anyio.fail_after(2):
                page = await access.why(ref, "", "", -1)
            assert page.reason == "storage" and "the server is down" in page.headline
            del store.hold, store.list_workflows
            await anyio.sleep(30)
            assert (await access.why(ref, "", "", -1)).state == "running"

    simulate(scenario())
