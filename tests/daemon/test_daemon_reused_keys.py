"""Test the response to a submission whose idempotency key has been used before."""

import anyio
import pytest
from msgspec.structs import replace
from support.daemon.world import World, ended, run, submit, task

from ffd.errors import Refusal
from ffd.host.config.settings import Retention, Settings

FIRST = {"key": "k", "payload_digest": "first", "base_dir": "/a", "params": {"lr": 1, "seed": 1}}
CHANGES = [
    ({"base_dir": "/b"}, "the directory that it is submitted from"),
    ({"params": {"lr": 2, "seed": 1}, "priority": 9}, "the value of lr and the priority"),
    ({"digest": "edited", "task": "b"}, "the workflow definition"),
    ({"digest": "another comment"}, "the text of its files or options"),
    ({"labels": {"a": "b"}, "no_cache": True}, "the labels and the use of the cache"),
    ({}, "the text of its files or options"),
]


@run
async def test_conflict_names_the_first_workflow_and_the_difference() -> None:
    async with World().daemon() as daemon:
        first = await submit(daemon, task("a"), **FIRST)
        for _ in ("running", "ended"):
            for change, difference in CHANGES:
                fields = FIRST | change | {"payload_digest": "second"}
                with pytest.raises(Refusal) as caught:
                    await submit(daemon, task(fields.pop("task", "a")), **fields)
                assert caught.value.code == "conflict"
                assert caught.value.message.endswith(f"which started wf.1; this request differs in {difference}")
            await ended(daemon, first.workflow)


@run
async def test_key_of_a_deleted_workflow_starts_nothing_and_says_why() -> None:
    world = World()
    async with world.daemon(replace(world.deps(), settings=Settings(retention=Retention(success_ms=1_000)))) as daemon:
        first = await submit(daemon, task("a"), **FIRST)
        await ended(daemon, first.workflow)
        assert (await submit(daemon, task("a"), **FIRST)).warnings == ()
        await anyio.sleep(2 * 3_600)
        again = await submit(daemon, task("a"), **FIRST)
        assert (again.workflow, again.duplicate, world.started_count) == (first.workflow, True, 1)
        assert "deleted by the retention policy; nothing was submitted" in again.warnings[0]
        with pytest.raises(Refusal, match="deleted by the retention policy"):
            await submit(daemon, task("a"), **FIRST | {"payload_digest": "second"})
