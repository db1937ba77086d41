"""Test the task wrapper's reports for `checkpoint.each`, in a daemon on virtual time."""

import anyio
import pytest
from support.daemon.world import World, lasting, leader_term, run, submit

from ffd.core.model import AttemptId
from ffd.core.spec import Checkpoint, Timeouts
from ffd.daemon.offline.fsck import check
from ffd.errors import Refusal
from ffd.plugins.store.memory import MemoryStore

ATTEMPT = AttemptId(1, "train", 0, 1)
FOUND = {"id": "a", "name": "c-5", "step": "5", "saved_at_ms": "1", "path": "/kept/a/c-5", "size_bytes": "9"}
TRAIN = lasting("train", "9h", checkpoint=Checkpoint(each="c-*", keeps_all=True), timeouts=Timeouts(idle_ms=600_000))


async def start(daemon) -> None:
    await submit(daemon, TRAIN)
    await anyio.sleep(5)
    await daemon.engine.report_phase(ATTEMPT, 0, "ready", {})


@run
async def test_a_report_that_is_repeated_to_the_next_leader_counts_once() -> None:
    world = World()
    async with world.daemon() as daemon:
        await start(daemon)
        for wrong in ({"step": "x"}, {"step": "-1"}, {"size_bytes": "9" * 30}, {"path": "\0"}, {"name": "\udc80"}):
            with pytest.raises(Refusal, match="checkpoint"):
                await daemon.engine.report_phase(ATTEMPT, 0, "checkpoints", FOUND | wrong)
        await daemon.engine.report_phase(ATTEMPT, 0, "checkpoints", FOUND)
    async with world.daemon() as daemon:
        for parts in ({}, FOUND):
            assert (await daemon.engine.report_phase(ATTEMPT, 0, "checkpoints", parts)).parts == [{"a": "kept"}]
        assert len(leader_term(daemon).state.workflows[1].tasks["train"].row.checkpoints) == 1
        assert await check(MemoryStore(world.database)) == []


@run
async def test_the_wrappers_questions_do_not_hide_a_hang() -> None:
    async with World().daemon() as daemon:
        await start(daemon)
        with pytest.raises(Refusal, match=r"no longer|superseded"):
            for _ in range(100):
                await daemon.engine.report_phase(ATTEMPT, 0, "keepalive", {})
                await daemon.engine.report_phase(ATTEMPT, 0, "checkpoints", {})
                await anyio.sleep(20)
