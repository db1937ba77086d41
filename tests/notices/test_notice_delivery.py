"""The recipients and the pace of notices: a daemon on a virtual clock, with a real SMTP server."""

import functools
import inspect
from collections import Counter
from random import Random

import anyio
import msgspec
import pytest
from support.daemon.notice_site import ASKED, HOUR_S, MINUTE_S, Site, job, run_threads_inline
from support.daemon.world import leader_term
from support.servers.smtp import PASSWORD, mail_server

from ffd.api.access import Access
from ffd.api.auth.blocks import BLOCKED, Block
from ffd.api.auth.identities import GROUPS, Identity, user_key
from ffd.api.limits import ApiLimits
from ffd.api.operations.notices import Notices
from ffd.core.commands import Cancel, Drain, ReportSchedule, Retry, Submit, Uncordon
from ffd.core.spec import Checkpoint, Spec
from ffd.daemon.notices import mail
from ffd.daemon.notices.message import DROPPED
from ffd.daemon.notices.outbox import GATHER_MS, NAMED_COUNT, STALE_MS, News, Outbox
from ffd.errors import Refusal
from ffd.plugins.ports import Principal
from ffd.testing.simloop import simulate

pytestmark = pytest.mark.process
SCHEDULED = {"labels": {"schedule": "often"}, "scheduled_at": "2030-01-01T00:00:00Z"}


@pytest.fixture
def mailbox(tmp_path, monkeypatch):
    run_threads_inline(monkeypatch)
    with mail_server(tmp_path) as server:
        yield server


def simulated(test):
    """Run an async test, which may have fixtures, in virtual time."""

    @functools.wraps(test)
    def wrapper(*arguments, **fixtures):
        simulate(test(*arguments, **fixtures))

    wrapper.__signature__ = inspect.signature(test)
    del wrapper.__wrapped__
    return wrapper


# ----------------------------------------------------------------------------------------------------------- recipients


@simulated
async def test_nobody_is_told_unasked(mailbox):
    async with Site(mailbox).running() as site:
        await site.notify("bo", mine=True)
        await site.submit(job(exit_code=3))
        await anyio.sleep(MINUTE_S)
    assert not mailbox.messages


@pytest.mark.parametrize(
    ("mine", "label", "wish", "subjects"),
    [
        ("start,problem,end", None, None, ["wf.1 succeeded"]),  # The start came within five minutes.
        ("problem", None, None, []),
        ("problem", "start, end", None, ["wf.1 started", "wf.1 succeeded"]),
        ("end", "none", None, []),
        ("end", "end", "start", ["wf.1 started"]),
        ("end", "end", "none", []),
    ],
)
@simulated
async def test_a_wish_for_the_run_overrides_its_label_which_overrides_mine(mailbox, mine, label, wish, subjects):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True, on=mine.split(","))
        run = await site.submit(job("6m"), labels={"ffd-notify": label} if label else {})
        if wish:
            await site.notify(ref=run, on=[wish])
        await anyio.sleep(8 * MINUTE_S)
    assert mailbox.subjects() == subjects


@simulated
async def test_mine_omits_quick_successes_and_those_of_schedules(mailbox):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True)
        await site.submit(name="quick")
        await site.submit(job("6m"), name="nightly", **SCHEDULED)
        await site.submit(job("6m"), name="cosine", labels={"schedule": "cosine"})  # only a user's label
        await anyio.sleep(8 * MINUTE_S)
        await site.submit(job(exit_code=1), name="nightly", **SCHEDULED)
        await anyio.sleep(10)
    assert mailbox.subjects() == ["cosine.1 succeeded", "nightly.2 failed"]


@simulated
async def test_a_task_that_waited_long_is_told_once_and_a_restart_repeats_no_start(mailbox):
    site = Site(mailbox)
    site.world = type(site.world)(node_slots=1)
    tasks = [job("6m", name=name) for name in ("prepare", "train", "evaluate")]
    async with site.running():
        await site.submit(*tasks, labels=ASKED)
        await anyio.sleep(MINUTE_S)
    async with site.running():
        await anyio.sleep(20 * MINUTE_S)
        receipts = leader_term(site.daemon).export._feeds["mail"].cursor.receipts["user-notices"]
        assert not receipts.first_tasks and not receipts.told
    started, late, ended = mailbox.subjects()
    assert (started, ended) == ("wf.1 started", "wf.1 succeeded") and late.startswith("wf.1 started ")


@simulated
async def test_a_wish_after_the_start_gets_only_later_news(mailbox):
    async with Site(mailbox).running() as site:
        run = await site.submit(job("1m", name="a"), job("1m", name="b", needs=["a"]))
        await anyio.sleep(10)
        await site.notify("bo", run)
        await anyio.sleep(3 * MINUTE_S)
    assert mailbox.subjects("bo") == ["wf.1 succeeded"] and not mailbox.subjects("ana")


@simulated
async def test_only_others_hear_of_a_cancellation_and_whoever_retries_hears_the_end(mailbox):
    async with Site(mailbox).running() as site:
        for user in ("ana", "bo"):
            await site.notify(user, mine=True)
        for by in ("ana", "bo"):
            run = await site.submit(job("2m", exit_code=1))
            await anyio.sleep(10)
            await site.engine.ask(Cancel(workflow=run, by=by))
            await anyio.sleep(10)
        await site.engine.ask(Retry(workflow=run, by="bo"))
        await anyio.sleep(3 * MINUTE_S)
    assert mailbox.subjects("ana") == ["wf.2 cancelled by bo", "wf.2 failed"]
    assert mailbox.subjects("bo") == ["wf.2 failed"]


@simulated
async def test_a_failure_that_was_retried_before_its_message_says_so(mailbox):
    async with Site(mailbox).running() as site:
        run = await site.submit(job("2m", exit_code=1), labels=ASKED)
        await anyio.sleep(2 * MINUTE_S + 2)
        await site.engine.ask(Retry(workflow=run, by="bo"))
        await anyio.sleep(4 * MINUTE_S)
    assert mailbox.subjects() == ["wf.1 started", "wf.1 failed (since retried)", "wf.1 failed"]


@simulated
async def test_mine_omits_a_quick_start_only_for_the_user_who_retried(mailbox):
    async with Site(mailbox).running() as site:
        for user in ("ana", "bo"):
            await site.notify(user, mine=True)
        run = await site.submit(job("10m", exit_code=1))
        await anyio.sleep(12 * MINUTE_S)
        await site.engine.ask(Retry(workflow=run, by="bo"))
        await anyio.sleep(MINUTE_S)
    assert mailbox.subjects("ana") == ["wf.1 failed", "wf.1 started"] and not mailbox.subjects("bo")


@simulated
async def test_a_failed_finally_task_does_not_hide_a_cancellation(mailbox):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True)
        spec = Spec(name="wf", tasks=(job("1h"),), finally_tasks=(job(exit_code=1, name="clean"),))
        run = (await site.engine.ask(Submit(spec=spec, spec_digest="d", by="ana"))).workflow
        await anyio.sleep(10)
        await site.engine.ask(Cancel(workflow=run, by="bo"))
        await anyio.sleep(2 * MINUTE_S)
    assert mailbox.subjects() == ["wf.1 cancelled by bo"] and "1 failed" in mailbox.body()


async def report(site, what, schedule="s", by=""):
    await site.engine.ask(
        ReportSchedule(project="default", schedule=schedule, owner="ana", what=what, by=by, why="cost")
    )


@simulated
async def test_a_schedule_that_skips_each_minute_is_told_once_in_12_hours(mailbox):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True)
        for what in ["skipped"] * 5 + ["missed", "refused"] * 5:
            await report(site, what)
            await anyio.sleep(MINUTE_S)
        await report(site, "deleted", "other", "bo")
        await anyio.sleep(10)
        site.world.clock.wall_shift_ms = 12 * HOUR_S * 1000
        await report(site, "skipped")
        await anyio.sleep(10)
    assert mailbox.subjects() == [
        "schedule s skipped a run",
        "schedule s missed a run",
        "schedule s could not start a run",
        "schedule other deleted by bo",
        "schedule s skipped a run",
    ]


@pytest.mark.parametrize(
    ("ran_s", "checkpoint", "is_told"), [(600, None, True), (20, None, False), (600, Checkpoint(), True)]
)
@simulated
async def test_a_preemption_is_a_problem_if_it_lost_unsaved_work(mailbox, ran_s, checkpoint, is_told):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True, on=["problem"])
        await site.submit(job("24h", checkpoint=checkpoint))
        for _ in range(2):
            await anyio.sleep(ran_s)
            await site.engine.ask(Drain(nodes=("n0",), by="bo"))
            await anyio.sleep(MINUTE_S)
            await site.engine.ask(Uncordon(nodes=("n0",), by="bo"))
    assert mailbox.subjects() == (["wf.1 was preempted with unsaved work"] if is_told else [])
    assert not is_told or "worked for 10m00s without a known checkpoint: n0 was drained by bo" in mailbox.body()


@simulated
async def test_early_failures_and_smoke_tests_do_not_delay_a_crash(mailbox):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True)
        await site.submit(job("7m", 1), name="long")
        await site.submit(job(exit_code=1), name="shell", labels={"ffd-shell": "true"})
        for wait_s in (10, MINUTE_S, 5 * MINUTE_S):
            await site.submit(job(exit_code=1))
            await anyio.sleep(wait_s)
        await anyio.sleep(MINUTE_S)
    assert mailbox.subjects() == ["wf.1 failed", "wf.2 failed", "wf.3 failed", "long.1 failed"]


@simulated
async def test_the_start_of_a_run_that_its_user_has_cancelled_is_not_sent(mailbox):
    async with Site(mailbox).running() as site:
        await site.submit(job("1h"), labels=ASKED)
        await anyio.sleep(10)
        second = await site.submit(job("1h"), labels=ASKED)
        await anyio.sleep(10)
        await site.engine.ask(Cancel(workflow=second, by="ana"))
        await anyio.sleep(10 * MINUTE_S)
        assert (await site.latest()).outcome == "sent"
    assert mailbox.subjects() == ["wf.1 started"]


@simulated
async def test_an_approval_and_a_schedule_that_someone_else_paused_are_problems(mailbox):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True, on=["problem"])
        await site.submit(job(name="deploy", approve=("user:bo",)))
        await anyio.sleep(10)
        assert "  ffd approve wf.1/deploy --project default\n" in mailbox.body()
        for by in ("ana", "bo"):
            await report(site, "paused", f"of-{by}", by)
        await anyio.sleep(MINUTE_S)
    assert mailbox.subjects() == ["wf.1 waits for approval", "schedule of-bo paused by bo"]
    assert "\n  cost\n" in mailbox.body()


@simulated
async def test_a_run_that_keeps_failing_items_is_told_once_in_12_hours(mailbox):
    async with Site(mailbox).running() as site:
        failures = [job(f"{minutes}m", 1, f"t{minutes}") for minutes in (1, 3, 5)]
        spec = Spec(name="wf", tasks=(job("24h"), *failures), fail_fast=False, labels={"ffd-notify": "problem"})
        await site.engine.ask(Submit(spec=spec, spec_digest="d", by="ana"))
        await anyio.sleep(4 * MINUTE_S)
        assert mailbox.subjects() == ["wf.1 had a failure"]
        site.world.clock.wall_shift_ms = 12 * HOUR_S * 1000
        await anyio.sleep(2 * MINUTE_S)
    assert mailbox.subjects() == ["wf.1 had a failure"] * 2


@pytest.mark.safety
@simulated
async def test_access_is_checked_when_the_message_is_sent(mailbox):
    async with Site(mailbox).running() as site:
        for user in ("ana", "bo", "cy"):
            for project in ("open", *["closed"] * (NAMED_COUNT + 5 if user == "ana" else 1)):
                main = job("1s" if project == "open" else "2s", exit_code=1)
                await site.submit(main, by=user, name=project, project=project, labels=ASKED)
        await anyio.sleep(3)
        site.projects = {"ana": ("open",), "bo": ("elsewhere",)}
        await site.engine.records().write({user_key(BLOCKED, "cy"): msgspec.json.encode(Block("cy", "admin", 1))})
        await anyio.sleep(10)
        assert [(await site.latest(user)).outcome for user in ("ana", "bo", "cy")] == ["sent", "withheld", "withheld"]
    assert len(mailbox.messages) == 1 and mailbox.subjects() == ["open.1 failed"]
    assert "closed" not in mailbox.body() and "more" not in mailbox.body()


@pytest.mark.safety
@simulated
async def test_an_owner_whose_groups_have_lapsed_learns_only_of_the_pause(mailbox):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True, on=["problem"])
        await site.submit(job("5s", exit_code=1))
        site.projects = {"ana": ()}
        await site.engine.records().write({user_key(GROUPS, "ana"): msgspec.json.encode(Identity(1, ("lab",)))})
        await report(site, "paused")
        await anyio.sleep(10 * MINUTE_S)
    assert mailbox.subjects() == ["schedule s paused by ffd"]
    assert "\n  cost\n" in mailbox.body() and "wf.1" not in mailbox.body()


@simulated
async def test_a_wish_that_no_message_could_fulfill_is_refused(mailbox):
    async with Site(mailbox, projects=("lab/",), domain="", addresses={"ana": "a@b.test"}).running() as site:
        inside, outside = await site.submit(project="lab/llm"), await site.submit()
        assert (await site.notify(ref=inside)).deliveries[0].address == "a@b.test"
        for user, run, on, text in (
            ("ana", outside, None, "no notices about the project default"),
            ("bo", inside, None, "no address for bo"),
            ("ana", inside, ["fail"], "unexpected value 'fail'"),
            ("ana", inside, ["none", "end"], "unexpected value 'none'"),
            ("ana", "", ["end"], "needs a run"),
        ):
            with pytest.raises(Refusal, match=text):
                await site.notify(user, run, on=on)
        with pytest.raises(Refusal, match="cannot be replayed"):
            await site.engine.export().replay("mail", "", 0, None)


@pytest.mark.parametrize(
    ("has_unverified_email", "reason", "advice"), [(True, "is not verified", "xms_edov"), (False, "has none", "scopes")]
)
@simulated
async def test_a_user_from_single_sign_on_learns_why_there_is_no_address(mailbox, has_unverified_email, reason, advice):
    async with Site(mailbox).running() as site:
        access = Access(
            site.engine, Principal("sso:7f", has_unverified_email=has_unverified_email), ApiLimits(), "notify"
        )
        with pytest.raises(Refusal, match=reason) as raised:
            await Notices().notify(access, "", "", True, None)
    assert advice in raised.value.hint and "domain" not in raised.value.hint


@simulated
async def test_without_details_a_message_has_only_the_run_its_state_and_the_link(mailbox):
    async with Site(mailbox, details=False).running() as site:
        await site.submit(job(exit_code=3), labels=ASKED)
        await anyio.sleep(10)
    assert mailbox.body().splitlines()[:2] == ["wf.1 (default) failed  https://ffd.test/ui/#/runs/1", ""]
    assert len(mailbox.body().splitlines()) == 3


# ------------------------------------------------------------------------------------------------- how many messages


@pytest.mark.slow
@pytest.mark.parametrize(
    ("period_s", "most_count"),
    [(20, 2), (HOUR_S, 8), pytest.param(10 * HOUR_S, 20, marks=pytest.mark.full)],
)
@simulated
async def test_500_runs_give_a_few_messages_that_count_each_once(mailbox, period_s, most_count):
    random = Random(period_s)
    codes = [int(random.random() < 0.1) for _ in range(500)]
    async with Site(mailbox).running() as site:
        for index, code in enumerate(codes):
            await site.submit(job(f"{(index + 1) * period_s * 2}ms", code), labels={"ffd-notify": "problem,end"})
        await anyio.sleep(period_s + 10)
    print(mailbox.subjects())
    assert mailbox.counts() == {"failed": sum(codes), "succeeded": 500 - sum(codes)}
    assert len(mailbox.messages) <= most_count
    assert "Your unfinished runs: 0." in mailbox.body()
    assert all(message.get_content().count("(default)") <= NAMED_COUNT for message in mailbox.messages)


@pytest.mark.slow
@pytest.mark.parametrize(("hours", "most_count"), [(2, 6), pytest.param(24, 28, marks=pytest.mark.full)])
@simulated
async def test_a_schedule_that_fails_each_minute_gives_a_message_an_hour(mailbox, hours, most_count):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True)
        for _ in range(hours * 60):
            await site.submit(job("40s", 1), **SCHEDULED)
            await anyio.sleep(MINUTE_S)
        await anyio.sleep(HOUR_S)
    print(len(mailbox.messages))
    assert mailbox.counts() == {"failed": hours * 60} and len(mailbox.messages) <= most_count


@pytest.mark.parametrize("pause_s", [2, 8])
@pytest.mark.parametrize("kinds", ["problem", "start,problem,end"])
@simulated
async def test_a_script_that_submits_one_run_after_another_starts_no_storm(mailbox, kinds, pause_s):
    async with Site(mailbox).running() as site:
        for _ in range(30):
            await site.submit(job("20s", 1), labels={"ffd-notify": kinds})
            await anyio.sleep(20 + pause_s)
        await anyio.sleep(20 * MINUTE_S)
    assert mailbox.counts()["failed"] == 30 and len(mailbox.messages) <= 8, mailbox.subjects()


@simulated
async def test_a_digest_counts_runs_in_the_plural(mailbox):
    async with Site(mailbox).running() as site:
        for _ in range(2):
            await site.submit(job(approve=("user:bo",)), labels=ASKED)
        await anyio.sleep(10)
    assert mailbox.subjects() == ["2 runs: 2 wait for approval"]


@simulated
async def test_successes_never_delay_a_problem(mailbox):
    async with Site(mailbox).running() as site:
        await site.submit(job("1h"), labels=ASKED)
        for _ in range(8):
            await site.submit(labels=ASKED)
            await anyio.sleep(MINUTE_S)
        await site.submit(job(exit_code=1), labels=ASKED)
        await anyio.sleep(9)
        assert mailbox.body().startswith("wf.10 (default) failed") and "exit code 1" in mailbox.body()


@pytest.mark.parametrize("seed", range(20))
def test_an_outbox_counts_each_run_once_whatever_the_order_of_its_news(seed):
    random, outbox, latest = Random(seed), Outbox(), {}
    steps = {run: ["started", "needs attention", random.choice(["failed", "succeeded"])] for run in range(1, 60)}
    for now_ms in range(1, 150):
        run = random.choice([run for run, left in steps.items() if left])
        what = latest[run] = steps[run].pop(0)
        is_problem = what in ("failed", "needs attention")
        outbox.add(str(now_ms), News(f"r.{run}", "p", what, now_ms, run, is_problem, not steps[run]), now_ms)
        outbox = msgspec.json.decode(msgspec.json.encode(outbox), type=Outbox)
    told = sorted(news.what for news in outbox.all_news() for _ in range(news.count))
    assert told == sorted(latest.values()) and len(outbox.final) <= NAMED_COUNT
    assert outbox.due_at_ms() == 1 + GATHER_MS


# --------------------------------------------------------------------------------------------------------- failures


@pytest.mark.safety
@pytest.mark.slow
@pytest.mark.parametrize("is_long", [False, True])
@pytest.mark.parametrize("absent", ["mail server", "daemon"])
@simulated
async def test_an_outage_of_a_day_loses_no_news_and_a_longer_one_says_so(mailbox, absent, is_long):
    site = Site(mailbox)
    async with site.running(is_killed=absent == "daemon"):
        if absent == "mail server":
            await anyio.sleep(mail.IDLE_S)
            mailbox.stop()
        for index in range(30):
            await site.submit(job(exit_code=index % 2), labels=ASKED)
        await anyio.sleep(3 if absent == "daemon" else 10 * MINUTE_S)
        if absent == "mail server":
            status = site.status()
            assert status.state == "failing" and status.lag_ms > 9 * 60_000 and status.error_count < 50
            assert (await site.latest()).is_failing
    site.world.clock.wall_shift_ms = (30 if is_long else 24) * HOUR_S * 1000
    mailbox.stop()
    mailbox.start()
    async with site.running():
        await anyio.sleep(5 * MINUTE_S)
        assert (site.status().state, site.status().lag_ms) == ("idle", 0)
    assert mailbox.subjects() == ["older news was dropped" if is_long else "30 runs: 15 failed, 15 succeeded"]
    assert (DROPPED in mailbox.body()) == is_long


@pytest.mark.safety
@simulated
async def test_a_restore_repeats_the_latest_message_with_its_id_and_new_news_gets_another(mailbox):
    site = Site(mailbox)
    async with site.running():
        await site.submit(job(exit_code=1), labels=ASKED)
        await anyio.sleep(4)
        backup = await site.engine.records().get("export/mail")
        await anyio.sleep(10)
    for has_more in (False, True):
        async with site.world.daemon() as daemon:
            await daemon.engine.records().write({"export/mail": backup})
            if has_more:
                site.daemon = daemon
                await site.submit(job(exit_code=1), labels=ASKED)
                await anyio.sleep(5)
        async with site.running():
            await anyio.sleep(MINUTE_S)
    assert mailbox.subjects() == ["wf.1 failed", "wf.1 failed", "2 runs: 2 failed"]
    first, repeated, other = (message["Message-ID"] for message in mailbox.messages)
    assert first == repeated != other


@simulated
async def test_a_refused_or_postponed_address_delays_nobody_else(mailbox):
    mailbox.replies = {"bo@example.test": "550 5.1.1 no such user", "cy@example.test": "452 4.2.2 mailbox full"}
    async with Site(mailbox).running() as site:
        for user in ("bo", "cy", "ana"):
            await site.submit(job(exit_code=1), by=user, labels=ASKED)
        await anyio.sleep(9)
        assert mailbox.subjects() == ["wf.3 failed"]
        refused, postponed = await site.latest("bo"), await site.latest("cy")
        assert (refused.outcome, refused.detail) == ("refused", "the mail server answered 550 5.1.1 no such user")
        assert postponed.outcome == "postponed" and "mailbox full" in postponed.detail
        assert (refused.next_at_ms, postponed.next_at_ms) == (0, postponed.at_ms + 60_000)
        status = site.status()
        assert (status.skipped_count, status.error_count) == (1, 0) and "bo@example.test" in status.last_refusal
        mailbox.replies = {}
        await anyio.sleep(2 * MINUTE_S)
    assert mailbox.subjects("cy") == ["wf.2 failed"] and not mailbox.subjects("bo")


@pytest.mark.safety
@pytest.mark.slow
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seed", range(20))
@simulated
async def test_faults_of_the_set_up_and_steps_of_the_clock_lose_and_double_no_news(mailbox, seed):
    random, users = Random(seed), ("ana", "bo")
    faults = [
        {"DATA": "554 5.2.252 SendAsDenied"},
        {"RCPT": "554 5.7.1 Relay access denied"},
        {"RCPT": "550 relay not permitted"},
        {"MAIL": "553 5.7.1 Sender address rejected"},
    ]
    counts, site = Counter(), Site(mailbox)
    for _ in range(2):
        async with site.running():
            for _ in range(5):
                mailbox.refusals = random.choice([{}, *faults])
                site.world.clock.wall_shift_ms += random.choice([0, 0, -24, -1, 1]) * HOUR_S * 1000
                counts[user := random.choice(users)] += 1
                await site.submit(job(exit_code=1), by=user, labels=ASKED)
                await anyio.sleep(random.choice([10, 2 * MINUTE_S, 10 * MINUTE_S]))
    mailbox.refusals = {}
    async with site.running():
        await anyio.sleep(HOUR_S + MINUTE_S)
        assert (site.status().state, site.status().skipped_count) == ("idle", 0)
    assert {user: mailbox.counts(user)["failed"] for user in counts} == counts


@pytest.mark.safety
@simulated
async def test_a_refused_sender_fails_the_sink_until_a_message_is_taken(mailbox):
    mailbox.refusals = {"DATA": "554 5.2.252 SendAsDenied"}
    site = Site(mailbox)
    async with site.running():
        await site.submit(job(exit_code=1), labels=ASKED)
        await anyio.sleep(10)
    async with site.running():
        for _ in range(3):
            assert site.status().state == "failing" and "SendAsDenied; check the sink's" in site.status().last_error
            await anyio.sleep(10 * MINUTE_S)
        latest = await site.latest()
        assert (latest.outcome, latest.is_failing) == ("postponed", True) and mailbox.logins_count < 10
        mailbox.refusals = {}
        await anyio.sleep(15 * MINUTE_S)
        assert site.status().state == "idle"
    assert mailbox.subjects() == ["wf.1 failed"]


@simulated
async def test_an_unexplained_refusal_of_one_address_does_not_fail_a_sink_that_works(mailbox):
    mailbox.replies = {"bo@example.test": "550 Unrouteable address"}
    async with Site(mailbox).running() as site:
        for user in ("bo", "ana"):
            await site.submit(job(exit_code=1), by=user, labels=ASKED)
        await anyio.sleep(10)
        assert site.status().state != "failing" and (await site.latest("bo")).outcome == "postponed"
    assert mailbox.subjects() == ["wf.2 failed"]


@simulated
async def test_a_refused_password_is_rarely_tried_again_but_a_corrected_one_soon(mailbox, tmp_path):
    url_file = tmp_path / "url"
    url_file.write_text(mailbox.url.replace(PASSWORD, "not-the-password"))
    async with Site(mailbox, url="", url_file=str(url_file)).running() as site:
        first_count = mailbox.logins_count  # one for each mechanism that the server offers
        await site.submit(job(exit_code=1), labels=ASKED)
        await anyio.sleep(20 * MINUTE_S)
        assert mailbox.logins_count == 2 * first_count <= 4 and "check the user and" in site.status().last_error
        url_file.write_text(mailbox.url)
        await anyio.sleep(40)
    assert mailbox.subjects() == ["wf.1 failed"]


@simulated
async def test_a_clock_that_is_set_back_holds_and_omits_no_notice(mailbox):
    async with Site(mailbox).running() as site:
        await site.notify(mine=True)
        await site.submit(job("10m"), name="long")
        await site.submit(job(exit_code=1))
        await anyio.sleep(10)
        site.world.clock.wall_shift_ms = -24 * HOUR_S * 1000
        await site.submit(job(exit_code=1))
        await anyio.sleep(MINUTE_S + 5)
        assert mailbox.subjects() == ["wf.1 failed", "wf.2 failed"]
        await anyio.sleep(10 * MINUTE_S)
    assert mailbox.subjects()[2:] == ["long.1 succeeded"]


@pytest.mark.safety
@simulated
async def test_an_unconfirmed_message_is_repeated_with_its_id_before_later_news(mailbox, monkeypatch):
    mailbox.silent_for = {"ana@example.test"}
    site = Site(mailbox)
    with monkeypatch.context() as patch:
        patch.setattr(mail, "CONFIRM_TIMEOUT_S", 0.5)
        async with site.running():
            for _ in range(3):
                await site.submit(job(exit_code=1), labels=ASKED)
                await anyio.sleep(MINUTE_S)
            assert site.status().state == "failing"
    mailbox.silent_for = set()
    async with site.running():
        await anyio.sleep(10 * MINUTE_S)
    assert mailbox.subjects() == [*["wf.1 failed"] * 3, "2 runs: 2 failed"]
    *repeats, later = (message["Message-ID"] for message in mailbox.messages)
    assert len(set(repeats)) == 1 and later not in repeats


def test_an_unconfirmed_message_expires_like_other_news():
    outbox = Outbox()
    outbox.add("a", News("r.1", "p", "failed", 1, 1, is_problem=True, is_final=True), 1)
    outbox.mark_unconfirmed(GATHER_MS, awaits_batch=False)
    outbox.drop_stale(STALE_MS + 2)
    digest = outbox.next_digest()
    assert outbox.is_due(STALE_MS + 2) and digest.has_dropped and not digest.news and digest.key not in ("", "a")


@simulated
async def test_a_recipient_for_whom_the_server_closes_blocks_nobody(mailbox):
    mailbox.replies = {"bo@example.test": "421 closing"}
    async with Site(mailbox).running() as site:
        await site.submit(job(exit_code=1), by="bo", labels=ASKED)
        await site.submit(labels=ASKED)
        await anyio.sleep(15)
    assert mailbox.subjects() == ["wf.2 succeeded"]


@pytest.mark.safety
@simulated
async def test_a_server_that_takes_a_message_without_answering_starts_no_storm(mailbox, monkeypatch):
    monkeypatch.setattr(mail, "CONFIRM_TIMEOUT_S", 0.5)
    mailbox.silent_for = {"bo@example.test"}
    async with Site(mailbox).running() as site:
        for user in ("bo", "ana"):
            await site.submit(job(exit_code=1), by=user, labels=ASKED)
        await anyio.sleep(10 * MINUTE_S)
        assert "timed out" in site.status().last_error and site.status().lag_ms > 9 * 60_000
    assert mailbox.subjects() == ["wf.2 failed"]
    assert len(mailbox.to("bo")) <= 3 and len({message["Message-ID"] for message in mailbox.to("bo")}) == 1


@pytest.mark.safety
@pytest.mark.parametrize("fault", ["unknown CA", "wrong name", "wrong password"])
@simulated
async def test_a_server_that_is_not_verified_or_refuses_the_login_gets_nothing(mailbox, fault):
    changes, text = {
        "unknown CA": ({"tls_ca": ""}, "certificate verify failed"),
        "wrong name": ({"url": mailbox.url.replace("127.0.0.1", "localhost")}, "Hostname mismatch"),
        "wrong password": ({"url": mailbox.url.replace(PASSWORD, "not-the-password")}, "answered 535"),
    }[fault]
    async with Site(mailbox, **changes).running() as site:
        assert site.status().state == "failing", "the operator learns of it before any message is due"
        await site.submit(job(exit_code=1), labels=ASKED)
        await anyio.sleep(10)
        assert text in site.status().last_error
    assert not mailbox.messages and "not-the-password" not in repr(site.world.log.calls)
