"""An item's attempts and a run's last events agree with a replay of the event log, and cost far less."""

import random
from contextlib import suppress

import anyio
import pytest
from support.daemon.world import World, ended, run, submit, task

from ffd.api import logs
from ffd.api.limits import ApiLimits
from ffd.client.client import Client
from ffd.core.commands import Retry
from ffd.core.spec import Gang
from ffd.daemon import bootstrap
from ffd.errors import Refusal
from ffd.host.config import settings
from ffd.plugins.store import event_log


async def check_against_replay(engine, workflow: int, rng: random.Random) -> None:
    events = (await engine.raw_past_events(workflow, "0.0", 10_000)).events
    count = rng.randint(1, 30)
    assert (await engine.raw_past_events(workflow, "last", count)).events == events[-count:]
    for name in "abc":
        own = [event for event in events if event.task == name]
        over = {event.attempt for event in own if event.kind == "AttemptEnded"}
        admitted = [event for event in own if event.kind == "ItemAdmitted"]
        found = await engine.item_logs(workflow, name, rng.choice([-1, 0]))
        assert [(each.attempt.attempt, each.replicas_count, each.has_ended) for each in found.attempts] == [
            (event.attempt, len(event.data["places"]), event.attempt in over) for event in admitted
        ]


@run
async def test_attempts_and_last_events_agree_with_a_replay_at_any_time():
    """The memory store has none of the optional reads, like a plugin's store."""
    async with World().daemon() as daemon:
        for seed in range(8):
            rng = random.Random(seed)
            tasks = [
                task(
                    name,
                    *needs,
                    gang=Gang(replicas=rng.choice([1, 1, 3])),
                    env={"VIRTUAL_DURATION": f"{rng.randint(1, 4)}s", "VIRTUAL_EXIT": rng.choice(["0", "3"])},
                )
                for name, *needs in ("a", "ba", "c")
            ]
            workflow = (await submit(daemon, *tasks)).workflow
            for _ in range(12):
                await anyio.sleep(1.07)
                await check_against_replay(daemon.engine, workflow, rng)
                if rng.random() < 0.3:
                    with suppress(Refusal):  # It is still running, or has succeeded.
                        await daemon.engine.ask(Retry(workflow=workflow))
            await ended(daemon, workflow)


@pytest.mark.slow
@pytest.mark.anyio
async def test_one_item_and_the_last_events_decode_little_of_a_large_run(tmp_path, monkeypatch):
    source = (
        b"""{name: w, tasks: {t: {foreach: "${{ range(400) }}", max_parallel: 4, run: x, env: {VIRTUAL_LOG: hi}}}}"""
    )
    daemon = {"runtime": "virtual", "store": "sqlite", "state_dir": str(tmp_path), "listen": ["grpc://127.0.0.1:0"]}
    decoded: list[int] = []
    decode = event_log._decode
    monkeypatch.setattr(event_log, "_decode", lambda blob: decoded.append(len(events := decode(blob))) or events)
    async with bootstrap.running(
        settings.build({"daemon": daemon, "telemetry": {"log_level": "error"}}, "")
    ) as running:
        engine = running.daemon.engine
        async with await Client.connect(running.address) as client:
            await client.submit(source)
        await ended(running.daemon, 1)
        decoded.clear()
        async with logs.follow(engine, logs.LogQuery(workflow=1, task="t", item=300), ApiLimits()) as batches:
            assert [lines.data async for batch in batches for lines in batch.lines] == [b"hi\n"]
        assert decoded == []
        assert len((await engine.raw_past_events(1, "last", 10)).events) == 10
        assert sum(decoded) < 200
        decoded.clear()
        (page,) = await engine.items(1, "t", 299, 1, history=True)
        assert [attempt.state for attempt in page.attempts] == ["succeeded"]
        assert sum(decoded) < 200
        decoded.clear()
        await engine.items(1, "t", 299, 1, history=True)
        assert len(decoded) <= 1
        await engine.raw_past_events(1, "0.0", 10_000)
        assert sum(decoded) > 2_000


@run
async def test_a_task_is_found_by_its_name():
    async with World().daemon() as daemon:
        workflow = (await submit(daemon, task("b"), task("a"), task("c"))).workflow
        await ended(daemon, workflow)
        for page in await daemon.engine.tasks(workflow):
            assert await daemon.engine.named_task(workflow, page.name) == [page]
        assert await daemon.engine.named_task(workflow, "d") == []
