"""A running daemon reports a failing store as degraded, and recovers by itself."""

import anyio
import pytest
from support.daemon.world import FaultyStore, World, ended, lasting, run, submit, task

from ffd.errors import Refusal, Unavailable
from ffd.plugins.ports import Batch
from ffd.testing.simloop import simulate


@pytest.mark.parametrize(("hangs", "reason"), [(False, "the table is locked"), (True, "has not responded")])
def test_failing_commits_show_in_status_why_log_and_metric(hangs: bool, reason: str) -> None:
    async def scenario() -> None:
        world, repaired = World(), anyio.Event()
        store = FaultyStore(world.database)

        async def fail(batch: Batch) -> None:
            if hangs:
                await repaired.wait()
            elif not repaired.is_set():
                raise Unavailable("the table is locked")

        async with world.daemon(world.deps(store)) as daemon:
            workflow = (await submit(daemon, lasting("a", "1m"), task("b", "a"))).workflow
            await anyio.sleep(1)
            store.before_commit = fail
            await anyio.sleep(600)
            assert reason in (await daemon.engine.status()).degraded
            assert reason in (await daemon.engine.why(workflow)).headline
            assert "\nffd_degraded 1" in daemon.engine.metrics()
            assert any(call.method_name == "warning" for call in world.log.calls)
            repaired.set()
            assert await ended(daemon, workflow) == "succeeded"
            assert (await daemon.engine.status()).degraded == ""
            assert "the store is available again" in world.messages()
        assert world.started_count == 2

    simulate(scenario())


@run
async def test_a_standby_reports_an_unavailable_store() -> None:
    world = World()
    store = FaultyStore(world.database)

    async def fail(*arguments: object) -> None:
        raise Unavailable("the server is down")

    async with world.daemon(), world.daemon(world.deps(store, owner="two")) as standby:
        store.hold = fail  # type: ignore[method-assign,assignment]
        await anyio.sleep(600)
        assert (await standby.engine.status()).degraded == "the server is down"
        assert "\nffd_degraded 1" in standby.engine.metrics()
        with pytest.raises(Unavailable, match="the server is down"):
            await standby.engine.why(1)
        del store.hold
        await anyio.sleep(2)
        assert "\nffd_degraded 0" in standby.engine.metrics()


@pytest.mark.full
@run
async def test_a_value_that_the_store_rejects_fails_only_its_own_request() -> None:
    world = World()
    store = FaultyStore(world.database)
    outcomes: dict[str, str] = {}

    async def reject(batch: Batch) -> None:
        if any(listing.name == "bad" for listing in batch.listings):
            raise Refusal("the database cannot store a value")

    async def client(name: str, key: str) -> None:
        while key not in outcomes:
            try:
                await submit(daemon, name=name, key=key)
                outcomes[key] = "accepted"
            except Refusal as refusal:
                outcomes[key] = refusal.message
            except Unavailable:
                await anyio.sleep(0.1)

    store.before_commit = reject
    async with world.daemon(world.deps(store)) as daemon, world.daemon(world.deps(owner="two")):
        epoch = (await daemon.engine.status()).epoch
        async with anyio.create_task_group() as group:
            for name in ("first", "bad", "last"):
                group.start_soon(client, name, name)
        for repeat in range(150):  # for longer than the lease's TTL
            await client("bad", f"bad-{repeat}")
        await client("later", "later")
        assert (await daemon.engine.status()).epoch == epoch
    assert {key for key, outcome in outcomes.items() if outcome == "accepted"} == {"first", "last", "later"}
    assert set(outcomes.values()) == {"accepted", "the database cannot store a value"}
