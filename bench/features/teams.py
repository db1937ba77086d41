"""The cases of `features` in which runs and users depend on each other: tags, triggers and fair share."""

import anyio

from bench.daemon import document
from bench.features import bare
from bench.features.harness import VIRTUAL, Case, Harness, Result, token_of
from ffd.client.client import Client
from ffd.protocol.schedule_shapes import Timetable
from ffd.protocol.shapes import Submission

TASKS = {"t": {"run": "true"}}
LOOKUPS_COUNT = 100
POLL_S = 0.02
USERS_COUNT = 200
JOBS_COUNT = 10  # of each user


def tags(harness: Harness, count: int) -> list[Result]:
    """Give each run of one workflow its own tag, and select the oldest run by its tag."""

    async def tag_all(client: Client) -> None:
        for number in range(1, count + 1):
            await client.set_tag(f"lm.{number}", f"v{number}")

    harness.submit([document("lm", TASKS)] * count)
    harness.finish()
    tag_s = harness.cost_s(lambda: harness.call(tag_all))
    get_s = harness.cost_s(lambda: harness.get("workflows/lm@v1?"), LOOKUPS_COUNT)
    run = harness.get("workflows/lm@v1?")
    assert run["handle"] == "lm.1"
    return [
        Result(f"tag {count:,} runs", tag_s, "commit", bare.commits_s(count, 1)),
        Result(
            f"HTTP: `NAME@TAG` among {count:,} tags", get_s, "SQLite key", bare.lookup_s(run, count), is_lookup=True
        ),
    ]


def triggers(harness: Harness, count: int) -> list[Result]:
    """Trigger one schedule many times, and many schedules once each."""

    async def set_one(client: Client) -> None:
        await client.set_schedule("eval", Timetable(on="lm"), Submission(source=document("eval", TASKS)))

    async def set_many(client: Client) -> None:
        for number in range(count):
            submission = Submission(source=document("report", TASKS))
            await client.set_schedule(f"report-{number}", Timetable(on=f"model-{number}"), submission)

    harness.call(set_one)
    trainings = [document("lm", TASKS)] * count
    one_s = harness.cost_s(lambda: (harness.submit(trainings), harness.finish(f"eval.{count}")))
    set_s = harness.cost_s(lambda: harness.call(set_many))
    models = [document(f"model-{number}", TASKS) for number in range(count)]
    many_s = harness.cost_s(lambda: (harness.submit(models), harness.finish(f"report.{count}")))
    commits_s = bare.commits_s(2 * count)
    return [
        Result(f"one trigger, {count:,} successes", one_s, "commit", commits_s),
        Result(f"set {count:,} triggers", set_s, "commit", bare.commits_s(count, 1)),
        Result(f"{count:,} triggers, one success each", many_s, "commit", commits_s),
    ]


def fair_share(harness: Harness, count: int) -> list[Result]:
    """List and drain a queue in which `count` users of one project wait for a single GPU."""
    blocker = {"run": "serve", "resources": {"gpus": 1}, "env": {"VIRTUAL_DURATION": "1h"}}
    sweep = {"run": "train", "resources": {"gpus": 1}, "foreach": f"range({JOBS_COUNT})"}
    harness.submit([document("blocker", {"t": blocker})])
    for user in range(count):
        harness.submit([document("sweep", {"t": sweep})], token_of(user))
    queue_s = harness.read_s(lambda: harness.ffd("queue"))
    select_s = bare.select_s(harness.get("queue?")["queue"])
    drain_s = harness.cost_s(lambda: (harness.ffd("cancel", "blocker"), harness.finish()))
    return [
        Result(f"`queue` of {count:,} users", queue_s, "SQLite to dicts", select_s),
        Result(f"{JOBS_COUNT} jobs each of {count:,} users", drain_s, "commit", bare.commits_s(JOBS_COUNT * count)),
    ]


def user_limit(harness: Harness, count: int) -> list[Result]:
    """Run the jobs of `count` users who are each at their `gpus-per-user`, on a cluster with free GPUs."""
    harness.ffd("quota", "set", harness.server.project, "gpus-per-user=1")
    for user in range(count):
        job = {"run": "train", "resources": {"gpus": 1}, "env": {"VIRTUAL_DURATION": "1h"}}
        harness.submit([document(f"user-{user}", {"t": job})] * 2, token_of(user))

    async def cancel_one_by_one(client: Client) -> None:
        for user in range(count):
            await client.cancel(f"user-{user}.1")
            while (await client.items(f"user-{user}.2", "t"))[0].state != "running":
                await anyio.sleep(POLL_S)

    cpu_s = harness.cost_s(lambda: harness.call(cancel_one_by_one))
    return [Result(f"a start for each of {count:,} users at their limit", cpu_s, "commit", bare.commits_s(2 * count))]


CASES = (
    Case(tags, 1_000, VIRTUAL),
    Case(triggers, 500, VIRTUAL),
    Case(user_limit, USERS_COUNT // 2, VIRTUAL, users_count=USERS_COUNT),
    Case(fair_share, USERS_COUNT, ("--runtime", "virtual", "--pretend", "1x1:H100"), users_count=USERS_COUNT),
)
