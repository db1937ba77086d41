"""Notices from real daemons and tasks, asked for through each client."""

import json
import os
import pwd
import sys

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.team import User, team_daemon
from support.forked_cli import run_ffd
from support.servers.smtp import mail_server
from support.waiting import eventually, eventually_async

import ffd
import ffd.aio
from ffd.errors import Refusal
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.process, pytest.mark.slow]
OWNER = pwd.getpwuid(os.getuid()).pw_name
SECRET = "tok-5f1d9c77e2"
TRAIN = """
import os, ffd
ffd.progress(step=40, loss=0.25)
print("logging in with", os.environ["TOKEN"])
raise RuntimeError("the shard is empty")
"""


def sink_table(mailbox):
    return "[[export.sinks]]\n" + "".join(f"{name} = {json.dumps(value)}\n" for name, value in mailbox.sink().items())


@pytest.fixture
def mailbox(tmp_path):
    with mail_server(tmp_path) as server:
        yield server


@pytest.mark.safety
def test_a_team_asks_through_each_client_and_a_repeat_tells_only_its_own_submitter(tmp_path, mailbox, monkeypatch):
    with team_daemon(tmp_path, f'daemon.public_url = "https://ffd.test"\n{sink_table(mailbox)}') as users:
        ana, bo, reader = users["ana"], users["bo"], users["reader"]
        task = {"command": [sys.executable, "-c", TRAIN], "secrets": {"TOKEN": "hub/token"}}
        ana.write({"w.json": json.dumps({"name": "llm", "tasks": {"fit": task}})})
        assert run_ffd("secret", "set", "hub/token", env=ana.env, input=SECRET).returncode == 0
        assert "notices go to ana@example.test" in ana("submit", "--notify", "w.json").stderr
        bo("submit", "--from", "llm.1")
        bo("wait", "llm.1", "llm.2", code=1)
        eventually(lambda: "llm.1 failed" in mailbox.subjects())
        body = mailbox.body()
        for text in (
            "llm.1 (a) failed  https://ffd.test/ui/#/runs/1\n",
            "fit: loss=0.25 step=40",
            "  | logging in with ***\n",
            "exit code 1: RuntimeError: the shard is empty",
            "ffd describe llm.1 --project a",
        ):
            assert text in body
        assert SECRET not in body
        eventually(lambda: ": [ffd] llm.1 failed" in ana("notify").stdout)

        assert "only after a retry" in reader("notify", "llm.2", "--on", "problem, end").stdout
        assert json.loads(reader("notify", "-o", "json").stdout)["runs"][0]["on"] == ["problem", "end"]
        users["outsider"]("notify", "1", code=6)
        assert "use some of start, problem, end" in bo("notify", "--mine", "--on", "fail", code=2).stderr
        bo.write({"l.yaml": "labels: {ffd-notify: fail}\ntasks: {t: {run: 'true'}}"})
        assert "ffd-notify has the unknown value 'fail'" in bo("submit", "--dry-run", "l.yaml").stderr

        for name in ("FFD_ADDRESS", "FFD_TOKEN", "FFD_PROJECT"):
            monkeypatch.setenv(name, bo.env[name])
        daemon = ffd.connect()
        assert daemon.notify(mine=True, on="problem")["mine"] == ["problem"]
        daemon.run("llm.1").notify([])
        assert [(run["handle"], run["on"]) for run in daemon.notify()["runs"]] == [("llm.1", [])]

        async def ask():
            await (await ffd.aio.connect().run("llm.1")).notify()
            return await ffd.aio.connect().notify()

        assert anyio.run(ask)["runs"][0]["on"] == ["start", "problem", "end"]
        with pytest.raises(Refusal, match="unexpected value"):
            daemon.run("llm.1").notify("always")
        events = [json.loads(line) for line in bo("events", "llm.2", "--export").stdout.splitlines()]
        assert {event["data"]["owner"] for event in events} == {"bo"}
    assert mailbox.to("ana") == mailbox.messages and not any("llm.2" in each.get_content() for each in mailbox.messages)


def test_without_a_sink_notify_is_refused_and_the_option_only_warns(tmp_path):
    env = {name: value for name, value in os.environ.items() if not name.startswith("FFD_")}
    alone = User(env | {"FFD_STATE": str(tmp_path / "alone")}, tmp_path)
    assert "ffd wait RUN; COMMAND" in alone("notify", "--mine", code=7).stderr
    with team_daemon(tmp_path) as users:
        assert "must add a sink of the kind user-notices" in users["ana"]("notify", "--mine", code=7).stderr
        result = users["owner"]("run", "--notify", "--", "true")
        assert "warning: you will not be notified: this daemon sends no notices" in result.stderr


@pytest.mark.full
@pytest.mark.anyio
async def test_a_sweep_of_500_trials_with_ten_failures_gives_two_messages(tmp_path, mailbox):
    (tmp_path / "ffd.toml").write_text(sink_table(mailbox) + f'addresses."{OWNER}" = "ana@example.test"')
    script = (
        'n=${{ matrix.n }}; [ $((n % 50)) != 0 ] || { echo "diverged at $n"; exit 1; }; echo "loss=$n" > $FFD_OUTPUT'
    )
    task = {"matrix": {"n": list(range(500))}, "run": script, "outputs": {"loss": "float"}, "allow_failure": True}
    labels = {"ffd-minimize": "fit.loss", "ffd-notify": "start,problem,end"}
    daemon = RealDaemon(tmp_path / "state", "--config", str(tmp_path / "ffd.toml"))
    await daemon.start()
    try:
        async with daemon.client() as client:
            await client.submit(json.dumps({"name": "sweep", "labels": labels, "tasks": {"fit": task}}).encode())
        await eventually_async(lambda: "sweep.1 succeeded" in mailbox.subjects())
    finally:
        daemon.stop()
    print(mailbox.subjects(), mailbox.body())
    assert len(mailbox.messages) <= 2
    for text in ("10 failed, 490 succeeded", "best trial: 1 (n=1 loss=1)", "fit[0] has n=0", "| diverged at 0"):
        assert text in mailbox.body()


@pytest.mark.postgres
@pytest.mark.safety
@pytest.mark.anyio
async def test_the_next_leader_sends_the_news_of_a_killed_one(tmp_path, mailbox):
    dsn = await anyio.to_thread.run_sync(new_database, "notices")
    settings = (
        f'daemon.store = "postgres"\ndaemon.runtime = "virtual"\ndaemon.lease_ttl_ms = "3s"\npostgres.dsn = "{dsn}"\n'
    )
    (tmp_path / "ffd.toml").write_text(settings + "local.allow_shared_store = true\n" + sink_table(mailbox))
    leader, standby = (RealDaemon(tmp_path / name, "--config", str(tmp_path / "ffd.toml")) for name in "ab")
    mailbox.replies = {f"{OWNER}@example.test": "421 closing"}  # This keeps the news unsent.
    try:
        await leader.start()
        await standby.stand_by()
        async with leader.client() as client:
            await client.notify(mine=True)
            await client.submit(b"name: llm\ntasks: {fit: {run: x, env: {VIRTUAL_EXIT: '3'}}}")
            await leader.says("cannot export events")
        leader.kill()
        mailbox.replies = {}
        await eventually_async(lambda: mailbox.messages)
    finally:
        for daemon in (leader, standby):
            if daemon.process is not None and daemon.process.poll() is None:
                daemon.kill()
    assert mailbox.subjects(OWNER) == ["llm.1 failed"] and "exit code 3" in mailbox.body(OWNER)
