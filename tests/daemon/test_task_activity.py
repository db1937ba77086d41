"""Test that `ffd why` and `ffd describe` show when a running task last logged or reported progress."""

from pathlib import Path

import anyio
from support.daemon.world import World, lasting, leader_term, pages, run, submit

from ffd.core.model import AttemptId
from ffd.core.pages import ActivityPage
from ffd.display.details import describe_item
from ffd.errors import Unavailable
from ffd.plugins.logs.files import FileLogs
from ffd.views.explain.activity import last_progress_text, silence_text


@run
async def test_ages_are_shown_without_commits_and_a_long_silence_leads() -> None:
    world = World()
    async with world.daemon() as daemon:
        engine = daemon.engine
        accepted = await submit(daemon, lasting("a", "1h"))
        await pages(engine.watch(accepted.workflow, "0.0"), "AttemptRunning")
        attempt, ref = AttemptId(accepted.workflow, "a", 0, 1), f"{accepted.handle}/a"
        answer = (await engine.why(accepted.workflow)).answer
        assert answer.details == ("last log line: none", "last progress report: none")
        commit = leader_term(daemon).commits.durable

        await world.logs.write(attempt, 0, b"a line\n", world.clock.wall_ms())
        await anyio.sleep(60)
        await engine.progress(attempt, 0, {"step": 1})
        await anyio.sleep(290.5)
        answer = (await engine.why(accepted.workflow, "a")).answer
        assert answer.details == ("last log line: 5m50s ago", "last progress report: 4m50s ago")
        assert answer.summary.startswith(f"{ref} is running on ") and "ffd stack" not in str(answer.actions)

        await anyio.sleep(10)
        await engine.heartbeat(attempt, 0)  # a stuck program can still send heartbeats
        for task in ("", "a"):
            answer = (await engine.why(accepted.workflow, task)).answer
            assert answer.summary == f"{ref} is running, but has been silent for 5m00s."
            assert answer.actions[0] == f"see where it is: ffd stack {ref}"
        (item,) = await engine.items(accepted.workflow, "a", history=True)
        facts = dict(describe_item(item, world.clock.wall_ms()))
        assert (facts["Last log line"], facts["Last progress"]) == ("6m00s ago", "5m00s ago")
        assert f"ffd stack '{ref}[0]'" in facts["Warning"]
        assert leader_term(daemon).commits.durable == commit + 1, "only the time is saved, every five minutes"


@run
async def test_one_silent_trial_among_many_is_found() -> None:
    world = World()
    async with world.daemon() as daemon:
        engine = daemon.engine
        accepted = await submit(daemon, *(lasting(name, "1h") for name in "abcdefg"), lasting("after", "1s", "a"))
        workflow, handle = accepted.workflow, accepted.handle

        async def log(names: str) -> None:
            for name in names:
                await world.logs.write(AttemptId(workflow, name, 0, 1), 0, b"a line\n", world.clock.wall_ms())

        await anyio.sleep(60)
        await log("f")
        await anyio.sleep(600)
        await log("abcdeg")
        answer = (await engine.why(workflow)).answer
        assert answer.summary == f"{handle}/f is running, but has been silent for 10m00s."
        assert answer.actions == (f"see where it is: ffd stack {handle}/f", f"follow its log: ffd logs -f {handle}/f")
        assert answer.details == ("last log line: 10m00s ago", "last progress report: none", "after is waiting for a")
        assert "silent" not in str((await engine.why(workflow, "a")).answer)

        await anyio.sleep(300)
        await engine.progress(AttemptId(workflow, "a", 0, 1), 0, {"step": 1})
        answer = (await engine.why(workflow)).answer
        assert answer.summary == f"{handle}/f is running, but has been silent for 15m00s."
        assert answer.details[3:] == (
            *(f"{handle}/{name} is running, but has been silent for 5m00s" for name in "bcd"),
            "also silent: 2 more items",
        )


@run
async def test_a_silent_item_that_holds_up_a_fan_out_is_named() -> None:
    world = World()
    async with world.daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "1h", foreach=(1, 2, 3), max_parallel=2))
        workflow, ref = accepted.workflow, f"{accepted.handle}/a"
        await anyio.sleep(600)
        await daemon.engine.progress(AttemptId(workflow, "a", 0, 1), 0, {"step": 1})
        for task in ("", "a"):
            answer = (await daemon.engine.why(workflow, task)).answer
            assert answer.summary.startswith(f"{ref}[2] is queued")
            assert answer.actions[-1] == f"look at the silent item: ffd why '{ref}[1]'"
            assert [line.partition(" for ")[0] for line in answer.details if "silent" in line] == [
                f"{ref}[1] is running, but has been silent"
            ]
        assert "silent" not in str((await daemon.engine.why(workflow, "a", 0)).answer)

        async def broken(attempt: AttemptId) -> int:
            raise Unavailable("the log store is down")

        world.logs.touched_at_ms = broken
        details = (await daemon.engine.why(workflow)).answer.details
        assert details[-1] == "1 running item not checked for silence: the log store is slow or down"


@run
async def test_a_broken_log_store_is_not_reported_as_silence() -> None:
    delays_s = [0, 3_600]  # it hangs once, and then fails

    async def broken(attempt: AttemptId) -> int:
        await anyio.sleep(delays_s.pop())
        raise Unavailable("the log store is down")

    world = World()
    async with world.daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "1h"))
        await anyio.sleep(600)
        world.logs.touched_at_ms = broken
        answer = (await daemon.engine.why(accepted.workflow)).answer
        assert " is running on " in answer.summary and not answer.details
        assert (await daemon.engine.items(accepted.workflow, "a", history=True))[0].activity is None


def test_a_new_leader_does_not_count_the_time_before_it_as_silence() -> None:
    activity = ActivityPage(logged_at_ms=1, observed_since_at_ms=1_000_000, is_partial=True)
    assert last_progress_text(activity, 1_060_000) == "none since the daemon started"
    assert silence_text(activity, 1_060_000) == ""
    assert silence_text(activity, 1_300_000) == "silent for at least 5m00s"


def test_an_empty_log_file_is_not_output(tmp_path: Path) -> None:
    async def check() -> None:
        logs, attempt = FileLogs(tmp_path), AttemptId(1, "a", 0, 1)
        path = Path(f"{logs.path(attempt, 0)}.log")
        path.parent.mkdir(parents=True)
        path.touch()
        assert await logs.touched_at_ms(attempt) == 0
        path.write_text("a line\n")
        assert await logs.touched_at_ms(attempt) > 0
        await logs.close()

    anyio.run(check)
