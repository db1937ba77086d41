"""`ffd schedule set --on` with real daemons: each success starts one run, through kills and a restore."""

import json
import shutil
from collections import Counter
from random import Random

import anyio
import pytest
from support.backup.installation import Installation
from support.e2e.harness import RealDaemon
from support.e2e.team import team_daemon
from support.forked_cli import run_ffd
from support.waiting import eventually, eventually_async

from ffd.errors import Unavailable
from ffd.protocol.schedule_shapes import Timetable
from ffd.protocol.shapes import Submission
from ffd.testing.postgres import FAST, PASSWORD, USER, PostgresServer

pytestmark = [pytest.mark.slow, pytest.mark.safety]
SETTINGS = """
[daemon]
store = "postgres"
lease_ttl_ms = "2s"
[postgres]
dsn = "postgres://{user}:{password}@127.0.0.1:{port}/postgres"
[local]
allow_shared_store = true
"""
LM = b"{name: lm, tasks: {t: {run: 'true'}}}"
EVAL = b"{name: eval, tasks: {t: {run: 'true'}}}"
BATCH_COUNT = 10


@pytest.fixture
def postgres_server():
    server = PostgresServer(*FAST)
    try:
        server.start()
        yield server
    finally:
        server.remove()


@pytest.mark.postgres
@pytest.mark.parametrize("count", [20, pytest.param(200, marks=pytest.mark.full)])
def test_each_success_starts_one_run_although_the_leader_is_killed(tmp_path, postgres_server, count):
    config = tmp_path / "ffd.toml"
    config.write_text(SETTINGS.format(user=USER, password=PASSWORD, port=postgres_server.port))
    daemons = [RealDaemon(tmp_path / "state", "--config", str(config)) for _ in range(2)]
    daemons[1].address += "2"
    random = Random(count)

    async def evaluations():
        try:
            async with daemons[0].client() as client:
                return await client.list(name="eval", limit=1_000)
        except Unavailable:
            return []

    async def are_all_evaluated():
        return sum(page.state == "succeeded" for page in await evaluations()) >= count

    async def scenario():
        await daemons[0].start()
        async with daemons[0].client() as client:
            await client.set_schedule("eval", Timetable(on="lm"), Submission(source=EVAL))
        for _ in range(count // BATCH_COUNT):
            leader, standby = daemons
            await standby.stand_by()
            async with leader.client() as client:
                for _ in range(BATCH_COUNT):
                    await client.submit(LM)
                if random.random() < 0.5:
                    await anyio.sleep(random.uniform(0, 1))
                else:  # Kill it while it starts the triggered runs.
                    async for batch in client.events():
                        if any(event.workflow.startswith("eval.") for event in batch.events):
                            break
            leader.kill()
            await eventually_async(standby._is_leader, what="the standby to lead")
            daemons.reverse()
        await eventually_async(are_all_evaluated, what="all evaluations")
        await anyio.sleep(2)  # A second run of the same success would start now.
        assert Counter(page.after for page in await evaluations()) == {f"lm.{n + 1}": 1 for n in range(count)}

    try:
        anyio.run(scenario)
    finally:
        for daemon in daemons:
            if daemon.process is not None and daemon.process.poll() is None:
                daemon.stop()


@pytest.mark.full
def test_a_restore_keeps_the_trigger_and_the_success_that_it_has_yet_to_handle(tmp_path, monkeypatch):
    def evaluated():
        return sorted(page["after"] for page in site.json("ls") if page["name"] == "eval")

    monkeypatch.chdir(tmp_path)
    with Installation(tmp_path) as site:
        (tmp_path / "eval.yaml").write_bytes(EVAL)
        (tmp_path / "lm.yaml").write_bytes(LM)
        site.start()
        site.ffd("schedule", "set", "eval", "eval.yaml", "--on", "lm")
        site.ffd("run", "lm.yaml")
        eventually(evaluated, what="the first evaluation")
        site.stop()
        temporary = run_ffd("run", "--state", site.state, "lm.yaml", cwd=tmp_path)  # Its daemon runs no schedules.
        assert temporary.returncode == 0, temporary.stderr
        site.ffd("backup", "create", "b")
        shutil.rmtree(site.state)
        site.ffd("restore", "b")
        site.start()
        last = site.json("run", "lm.yaml")["handle"]
        eventually(lambda: last in evaluated(), what="the last evaluation")
        assert evaluated() == sorted(["lm.1", "lm.2", last])


@pytest.mark.full
def test_a_colleagues_success_starts_a_one_line_job_that_reads_its_outputs(tmp_path):
    with team_daemon(tmp_path) as users:
        ana, bo, outsider = users["ana"], users["bo"], users["outsider"]
        command = ("--name", "eval", "--no-code", "--", "sh", "-c", 'echo "$FFD_AFTER $FFD_AFTER_OUTPUTS"')
        assert "each success of lm" in ana("schedule", "set", "eval", "--on", "lm", *command).stdout
        refused = ana("schedule", "set", "eval", "--on", "lm", "--env", "HF_TOKEN=hf_" + "a" * 30, *command, code=2)
        assert "use --secret HF_TOKEN" in refused.stderr
        assert "belongs to ana" in bo("schedule", "set", "eval", "--on", "lm", *command, code=7).stderr
        for user, loss in ((outsider, 2), (bo, 1)):
            task = {"run": f'echo loss={loss} >> "$FFD_OUTPUT"', "outputs": {"loss": "int"}}
            user.write({"lm.json": json.dumps({"name": "lm", "tasks": {"train": task}})})
            user("run", "lm.json")
        eventually(lambda: "started eval.1" in ana("schedule", "ls").stdout, what="the triggered run")
        ana("wait", "eval.1")
        assert 'lm.1 {"train":{"loss":1}}' in ana("logs", "eval.1").stdout
        assert ana("schedule", "run", "eval").stdout == "eval.2\n"
        assert "eval" not in outsider("schedule", "ls").stdout + outsider("ls").stdout


TRAIN = """
name: lm
params: {loss: 0.5}
tasks:
  train:
    run: |
      echo "weights ${{ params.loss }}" > model
      printf '%s\\n' "loss=${{ params.loss }}" 'note=a $b `c`' >> "$FFD_OUTPUT"
    outputs: {loss: float, note: string}
    artifacts: {model: {path: model, store: true}}
outputs: {best: "${{ tasks.train.outputs.loss }}"}
"""
SCORE = """
name: eval
tasks:
  score:
    cache: true
    when: ${{ run.after_outputs.best < 1.0 }}
    inputs: {m: "run:lm/train/model"}
    run: echo "$(cat m) / ${{ run.after_outputs.train.loss }} / ${{ run.after_outputs.train.note }}"
  variable: {cache: true, command: [sh, -c, 'echo "$FFD_AFTER_OUTPUTS"']}
"""


def test_cached_tasks_read_the_artifacts_and_outputs_of_exactly_their_trigger(tmp_path):
    with team_daemon(tmp_path) as users:
        ana = users["ana"]
        ana.write({"lm.yaml": TRAIN, "eval.yaml": SCORE})
        ana("schedule", "set", "eval", "eval.yaml", "--on", "lm")
        for number, loss in enumerate((0.5, 0.25, 2.5), 1):
            ana("run", "lm.yaml", "-p", f"loss={loss}")
            eventually(lambda: f"eval.{number}" in ana("ls").stdout, what="the triggered run")  # noqa: B023
            ana("wait", f"eval.{number}")
            passed = json.loads(ana("logs", f"eval.{number}/variable").stdout)
            assert (passed["best"], passed["train"]["note"]) == (loss, "a $b `c`")
            if loss < 1:
                assert ana("logs", f"eval.{number}/score").stdout == f"weights {loss} / {loss} / a $b `c`\n"
        assert ana.tasks("eval.3")["score"]["state"] == "skipped"
