"""Read and repeat runs on a real daemon, with a test for each kind of run and each kind of caller."""

import asyncio
import json
import shlex
import subprocess
import sys
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.e2e.team import User, team_daemon
from support.forked_cli import run_ffd
from support.python_envs import tiny_wheels
from support.python_envs.tiny_wheels import publish
from support.waiting import eventually

import ffd
from ffd.client import Client
from ffd.compiler.compile import PYTHON_LABEL
from ffd.errors import Refusal
from ffd.protocol.shapes import Submission
from ffd.sdk.blob_store.client import BlobClient

pytestmark = pytest.mark.slow

TRAIN = """\
# Only this comment says why the rate is 2.\r
name: NAME
code: .
params: {rate: {type: int, default: 2}, size: {type: int}}
tasks:
  train: {run: 'sh train.sh ${{ params.rate }} ${{ params.size }}', outputs: {n: int}}
outputs: {n: '${{ tasks.train.outputs.n }}'}
"""
SCRIPT = "echo n=$(($1 * $2)) >> $FFD_OUTPUT"
FLOW = """\
import ffd

@ffd.task
def count(data: ffd.File, scale: int) -> int:
    return len(open(data).read()) * scale

@ffd.workflow
def NAME(data: ffd.File, scale: int = 1):
    return count.step(data, scale)
"""


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("repeat")


@pytest.fixture(scope="module")
def users(home: Path) -> Iterator[dict[str, User]]:
    settings = f'python.index_url = "{publish(home / "index", "low", "1.0")}"\n'
    settings += f'local.secrets_dir = "{home}/secrets"\nlocal.secrets = ["{{tenant}}.*"]\n'
    with team_daemon(home, settings) as users:
        yield users


@pytest.fixture
def team(users: dict[str, User], tmp_path: Path) -> SimpleNamespace:
    """Give each user an empty directory."""
    return SimpleNamespace(**{name: user.at(tmp_path / name) for name, user in users.items()})


def train(user: User, name: str, *options: str) -> dict:
    user.write({"w.yaml": TRAIN.replace("NAME", name), "train.sh": SCRIPT})
    return user.run("w.yaml", "-p", "size=5", *options)


def write_workflow(user: User, name: str, task: dict, **fields: object) -> str:
    user.write({f"{name}.json": json.dumps({"name": name, "tasks": {"t": task}, **fields})})
    return f"{name}.json"


@pytest.mark.safety
def test_a_colleague_repeats_a_run_from_an_empty_directory(team) -> None:
    first = train(team.ana, "plain", "--priority", "3")
    team.ana.write({"train.sh": "exit 1", "w.yaml": "broken"})
    second = team.bo.run("--from", "plain", "-p", "rate=3")
    assert (first["results"], second["results"]) == ({"n": 10}, {"n": 15})
    assert (second["by"], second["labels"], second["code"]) == ("bo", {"ffd-from": "plain.1"}, first["code"])
    assert "keeps:    the workflow file; size=5; the code" in second["said"]
    assert "changes:  parameter rate from 2 to 3; the priority from 3 to 500, the file's" in second["said"]
    assert not list(team.bo.directory.iterdir())

    third = team.bo.run("--from", "plain.2", "-p", "size=1")
    assert (third["results"], third["labels"]) == ({"n": 3}, {"ffd-from": "plain.2"})
    assert "rate" in team.bo("submit", "--from", "plain", "-p", "rat=1", code=None).stderr
    assert "changes:  nothing" in team.bo("submit", "--from", "plain", "--dry-run").stderr
    assert json.loads(team.bo("describe", "plain", "-o", "json").stdout)["workflow"]["handle"] == "plain.3"


@pytest.mark.safety
def test_readers_and_other_projects_gain_nothing(team, home: Path) -> None:
    run = train(team.ana, "private")
    files = json.loads(team.reader("describe", "private", "--source", "-o", "json").stdout)
    assert (files["source"], files["params"]) == (TRAIN.replace("NAME", "private"), {"rate": 2, "size": 5})
    assert "write" in team.reader("submit", "--from", "private", code=None).stderr
    for ref in ("private.1", run["id"]):
        for command in (("submit", "--from", ref), ("describe", ref, "--source"), ("code", "get", ref, "out")):
            result = team.outsider(*command, code=None)
            assert result.returncode and "rate" not in result.stdout + result.stderr
    assert "belongs to the project a" in team.both.refused("--from", run["id"], "--project", "b")
    assert team.owner("ls", "--name", "private", "-o", "name").stdout.split() == ["private.1"]


@pytest.mark.safety
def test_only_the_daemons_user_repeats_a_run_that_inherits_variables(team) -> None:
    file = write_workflow(team.owner, "inherits", {"inherit_env": True, "run": "true"}, code=".")
    team.owner.run(file)
    assert "only the daemon's own user" in team.bo("submit", "--from", "inherits", code=None).stderr
    assert "the tasks inherit today's variables" in team.owner.run("--from", "inherits")["said"]
    assert team.owner("ls", "--name", "inherits", "-o", "name").stdout.split() == ["inherits.2", "inherits.1"]


@pytest.mark.full
def test_a_repeat_without_a_daemon_names_the_variables_that_differ(team, tmp_path: Path) -> None:
    env = {name: value for name, value in team.owner.env.items() if name != "FFD_ADDRESS"}
    user = User(env | {"FFD_STATE": str(tmp_path / "s"), "MODEL_SIZE": "first-value"}, tmp_path / "project")
    user("run", "--name", "job", "--", "sh", "-c", "echo $MODEL_SIZE")
    assert "first-value" not in user("describe", "job", "--source", "-o", "json").stdout
    assert "--here" in user("run", "--from", "job", code=7).stderr
    said = user.at(user.directory, MODEL_SIZE="second-value").run("--from", "job", "--here")["said"]
    assert "differ from those that job.1 had (changed: MODEL_SIZE)" in said
    assert user("logs", "job.2").stdout == "second-value\n"


@pytest.mark.full
def test_secrets_are_checked_and_approvals_are_asked_again(team) -> None:
    assert run_ffd("secret", "set", "key/KEY", env=team.ana.env, input="a-long-value").returncode == 0
    file = write_workflow(team.ana, "gated", {"approve": ["user:ana"], "secrets": {"KEY": "key"}, "run": "true"})
    team.ana("submit", file)
    team.ana("approve", "gated/t")
    team.ana("wait", "gated")
    team.bo("submit", "--from", "gated")
    assert "approval" in team.bo("why", "gated.2/t").stdout
    team.bo("cancel", "gated.2")
    team.ana("secret", "rm", "key/KEY")
    assert "key" in team.bo("submit", "--from", "gated", code=None).stderr
    assert team.owner("ls", "--name", "gated", "-o", "name").stdout.split() == ["gated.2", "gated.1"]


@pytest.mark.full
def test_code_get_prints_a_command_that_keeps_the_parameters(team) -> None:
    train(team.ana, "edited")
    *_, line = team.bo("code", "get", "edited", "my copy").stderr.splitlines()
    command = shlex.split(line.partition("edited.1: ")[2])
    assert command[:3] == ["cd", "my copy", "&&"]
    bo = team.bo.at(team.bo.directory / "my copy")
    arguments = command[command.index("run") + 1 :]
    assert "changes:  nothing" in bo.run(*arguments)["said"]
    bo.write({"train.sh": SCRIPT.replace("*", "+")})
    changed = bo.run(*arguments)
    assert changed["results"] == {"n": 7} and "changes:  the code" in changed["said"]

    bo.write({"w.yaml": TRAIN.replace("NAME", "edited").replace("default: 2", "default: 4")})
    assert "your edits of ./w.yaml" in bo.run("--from", "edited.1", "--code", ".")["said"]
    assert bo.run("w.yaml", "--from", "edited.1")["results"] == {"n": 9}
    team.bo.write({"unrelated/notes.txt": ""})
    assert "not in the code snapshot" in team.bo("submit", "--from", "edited.1", "--code", "unrelated", code=2).stderr
    bo.write({"inline.yaml": "{name: inline, code: ., tasks: {t: {run: 'true'}}}"})
    bo.run("inline.yaml")
    bo.write({"elsewhere/data.txt": ""})
    assert "has none of the files of inline.1" in bo.refused("--from", "inline.1", "--code", "elsewhere")


@pytest.mark.full
def test_sub_workflows_are_stored_and_compiled_for_the_new_values(team) -> None:
    main = "name: nested\nparams: {xs: {type: list}}\ntasks:\n  each: {use: ../steps/one.yaml, foreach: "
    main += "'${{ params.xs }}', with: {x: '${{ item }}'}}\n"
    step = "params: {x: {type: int}}\ntasks: {show: {run: 'echo x=${{ params.x }}'}}\n"
    team.ana.write({"flows/main.yaml": main, "steps/one.yaml": step})
    team.ana.run("flows/main.yaml", "-p", "xs=[1]")
    assert team.bo("describe", "nested", "--source").stdout == f"{main}\n--- # steps/one.yaml\n{step}"
    team.bo.run("--from", "nested", "-p", "xs=[7, 8]")
    assert sorted(word for word in team.bo("logs", "nested").stdout.split() if "x=" in word) == ["x=7", "x=8"]

    team.ana.write({"src/notes.txt": ""})
    team.ana.run("flows/main.yaml", "-p", "xs=[1]", "--code", "src")
    assert "sub-workflow ../steps/one.yaml is not in place" in team.bo("code", "get", "nested.3", "out").stderr


def test_code_get_fails_and_writes_nothing_for_a_run_without_a_snapshot(team) -> None:
    """A script falls back on this exit code, as in `ffd code get RUN DIR || git clone URL DIR`."""
    team.ana.run(write_workflow(team.ana, "bare", {"run": "true"}))
    assert "`ffd describe bare.1 --source`" in team.bo("code", "get", "bare", "out", code=6).stderr
    assert not list(team.bo.directory.iterdir())
    assert "--source` and submit" in team.both.refused("--from", "bare.1", "--project", "b")


@pytest.mark.safety
def test_a_run_in_place_is_refused_until_the_caller_names_the_files(team, tmp_path: Path) -> None:
    team.owner.write({"value": "1"})
    team.owner.run(write_workflow(team.owner, "in-place", {"run": "cat value"}))
    elsewhere = team.owner.at(tmp_path / "elsewhere")
    elsewhere.write({"value": "2"})
    team.bo.write({"value": "3"})
    error = elsewhere.refused("--from", "in-place")
    assert f"in-place.1 ran in {team.owner.directory}" in error and "--here" in error
    assert "--here" not in team.bo.refused("--from", "in-place")
    assert "--code ." in team.bo.refused("--from", "in-place", "--here")
    elsewhere.run("--from", "in-place.1", "--here")
    team.bo.run("--from", "in-place.1", "--code", ".")
    assert [team.bo("logs", f"in-place.{number}").stdout.strip() for number in (1, 2, 3)] == ["1", "2", "3"]


@pytest.mark.safety
def test_a_repeat_leaves_the_checkpoints_and_artifacts_of_the_original_alone(team, tmp_path: Path) -> None:
    params = {"tag": {"type": "string", "default": "a"}, "rate": {"type": "int", "default": 1}}
    place = f"{tmp_path}/${{{{ params.tag }}}}"
    saves = {
        "checkpoint": {"path": place},
        "run": "mkdir -p $FFD_CHECKPOINT_DIR; echo step >> $FFD_CHECKPOINT_DIR/steps",
    }
    team.ana.run(write_workflow(team.ana, "saves", saves, params=params))
    assert "would resume from the checkpoints of saves.1" in team.bo.refused("--from", "saves", "-p", "rate=2")
    team.bo.run("--from", "saves.1", "-p", "tag=b")
    assert "would resume from the checkpoints of saves.1" in team.bo.refused("--from", "saves.2", "-p", "tag=a")
    assert "would resume from the checkpoints of saves.2" in team.ana.refused("--from", "saves.1", "-p", "tag=b")
    for tag, error in (("b", "--from saves.2 --keep-checkpoints"), ("c", "would have no effect")):
        assert error in team.bo.refused("--from", "saves.1", "-p", f"tag={tag}", "--keep-checkpoints")
    assert (tmp_path / "a/steps").read_text() == "step\n"
    team.bo.run("--from", "saves.1", "--keep-checkpoints")
    assert (tmp_path / "a/steps").read_text() == "step\n" * 2

    writes = {"artifacts": {"model": {"path": f"{place}.pt"}}, "run": f"echo ${{{{ params.rate }}}} > {place}.pt"}
    team.ana.run(write_workflow(team.ana, "writes", writes, params=params))
    for options in ((), ("--keep-checkpoints",)):
        assert f"would overwrite {tmp_path}/a.pt" in team.bo.refused("--from", "writes.1", "-p", "rate=2", *options)
    team.bo.run("--from", "writes", "-p", "rate=2", "-p", "tag=b")
    assert [(tmp_path / name).read_text() for name in ("a.pt", "b.pt")] == ["1\n", "2\n"]
    team.ana.run("writes.json")  # Other submissions get no new refusal.

    team.owner.run(write_workflow(team.owner, "beside", {"artifacts": {"model": {"path": "m"}}, "run": "touch m"}))
    assert "to overwrite it, add --here" in team.owner.refused("beside.json", "--from", "beside")
    team.owner.run("beside.json", "--from", "beside", "--here")


@pytest.mark.safety
def test_a_cached_task_keeps_its_shared_path_only_if_it_will_not_run(team, tmp_path: Path) -> None:
    params = {name: {"type": "int", "default": 1} for name in ("source", "size", "rate")}
    data = tmp_path / "data"
    tasks = {
        "fetch": {"cache": True, "run": "echo n=${{ params.source }} >> $FFD_OUTPUT", "outputs": {"n": "int"}},
        "prepare": {
            "cache": True,
            "run": f"echo ${{{{ tasks.fetch.outputs.n }}}} ${{{{ params.size }}}} >> {data}",
            "artifacts": {"data": {"path": str(data)}},
        },
        "fit": {"needs": ["prepare"], "run": "echo ${{ params.rate }}"},
    }
    team.ana.write({"w.json": json.dumps({"name": "cached", "code": ".", "params": params, "tasks": tasks})})
    team.ana.run("w.json")
    team.bo.run("--from", "cached.1", "-p", "rate=2")
    team.bo.run("--from", "cached.2", "-p", "rate=3")
    team.ana.write({"new.py": ""})
    for change in (["-p", "size=2"], ["-p", "source=2"], ["--no-cache"], ["--code", team.ana.directory]):
        assert f"would overwrite {data}" in team.bo.refused("--from", "cached.1", *change)
    assert data.read_text() == "1 1\n"


@pytest.mark.full
def test_a_repeat_fails_if_a_package_at_an_absolute_path_has_changed(team, tmp_path: Path) -> None:
    backend = "import sys\nsys.path.append(%r)\nfrom pathlib import Path\nfrom tiny_wheels import wheel\n"
    backend += "def build_wheel(directory, *_, **__): return wheel(Path(directory), 'lib', '1.0').name\n"
    project = '[project]\nname = "lib"\nversion = "1.0"\n'
    project += '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
    library = team.ana.at(tmp_path / "lib")
    library.write({"pyproject.toml": project, "backend.py": backend % str(Path(tiny_wheels.__file__).parent)})
    task = {"python": {"requirements": [str(library.directory)]}, "run": "python -c 'import lib'"}
    team.ana.run(write_workflow(team.ana, "outside", task, code="."))
    team.bo.run("--from", "outside.1")
    library.write({"new.py": ""})
    assert "has changed since the original run" in team.bo("run", "--from", "outside.1", code=1).stderr


@pytest.mark.full
def test_a_one_line_sweep_is_repeated_or_printed(team) -> None:
    team.ana.write({"loss.sh": "echo loss $1"})
    sweep = ("--sweep", "x=2,1", "--regex", r"loss (?P<loss>\S+)", "--minimize", "loss")
    team.ana("run", "--name", "sweep", *sweep, "--", "sh", "loss.sh", "{x}")
    result = team.bo("run", "--from", "sweep")
    assert "best trial: 1 (x=1)" in result.stdout + result.stderr
    result = team.bo("run", "--from", "sweep", "--sweep", "x=3,4")
    assert "best trial: 0 (x=3)" in result.stdout + result.stderr
    team.bo.write({"job.yaml": team.bo("run", "--from", "sweep", "--print").stdout.replace("loss.sh", "new.sh")})
    team.bo("code", "get", "sweep", "copy")
    team.bo.write({"copy/new.sh": "echo loss 5"})
    team.bo("run", "job.yaml", "--from", "sweep", "--code", "copy")
    assert team.bo("logs", "sweep").stdout.count("loss 5") == 2


@pytest.mark.full
def test_a_python_workflow_keeps_its_graph_and_its_local_inputs(team, monkeypatch: pytest.MonkeyPatch) -> None:
    team.ana.write({"flow.py": FLOW.replace("NAME", "counted"), "../data.txt": "abc"})
    assert team.ana.run("flow.py:counted", "-p", "data=../data.txt")["results"] == {"result": 3}
    team.ana.write({"../data.txt": "changed"})
    team.bo.write({"own.txt": "abcde"})
    assert team.bo.run("--from", "counted.1", "-p", "scale=2")["results"] == {"result": 6}
    assert team.bo.run("--from", "counted.1", "-p", "data=own.txt")["results"] == {"result": 5}
    assert "cd copy && ffd run flow.py:counted" in team.bo("code", "get", "counted.1", "copy").stderr
    copy = team.bo.at(team.bo.directory / "copy")
    rebuilt = copy.run("flow.py:counted", "--from", "counted.1", "--code", ".")
    assert rebuilt["results"] == {"result": 3} and "changes:  nothing" in rebuilt["said"]

    monkeypatch.chdir(team.bo.directory)
    daemon = ffd.connect(team.bo.env["FFD_ADDRESS"], token=team.bo.env["FFD_TOKEN"], project="a")
    repeat = daemon.run("counted.1").repeat({"data": Path("own.txt"), "scale": 3})
    assert repeat.wait(check=True).results["result"] == 15


def test_the_python_clients_repeat_a_run(team, monkeypatch: pytest.MonkeyPatch) -> None:
    train(team.ana, "clients")
    for name in ("FFD_ADDRESS", "FFD_TOKEN", "FFD_PROJECT"):
        monkeypatch.setenv(name, team.bo.env[name])
    team.ana.write({"train.sh": SCRIPT.replace("*", "+")})
    edited = team.ana.directory
    original = ffd.run("clients.1")
    runs = [original.repeat({"rate": 3}), original.repeat(code=edited), original.repeat(source=edited / "w.yaml")]
    with pytest.raises(Refusal, match="applies only to a run without a code snapshot"):
        original.repeat(here=True)

    async def repeat_asynchronously() -> list[str]:
        first = await (await ffd.aio.run("clients.1")).repeat({"rate": 4}, labels={"try": "1"})
        async with await Client.connect(team.bo.env["FFD_ADDRESS"], token=team.bo.env["FFD_TOKEN"]) as client:
            assert (await client.source("clients.1")).source == (edited / "w.yaml").read_bytes()
            second = await client.submit(from_run="clients.1", params={"rate": 5})
            third = await client.submit(from_run="clients.1", code=str(edited))
            assert (third.repeat.original, third.repeat.changed) == ("clients.1", ("the code",))
        return [first.handle, second.handle, third.handle]

    runs += map(ffd.run, asyncio.run(repeat_asynchronously()))
    assert [run.wait(check=True).results["n"] for run in runs] == [15, 7, 7, 20, 25, 7]


@pytest.mark.safety
def test_a_repeated_request_starts_one_run_and_a_comment_changes_no_task(team) -> None:
    file = write_workflow(team.ana, "once", {"cache": True, "run": "true"}, params={"x": {"type": "int", "default": 1}})
    team.ana.run(file)
    handles = {team.bo("submit", "--from", "once", "--idempotency-key", "k").stdout for _ in range(2)}
    assert handles == {"once.2\n"}
    team.bo.refused("--from", "once", "--idempotency-key", "k", "-p", "x=2")
    assert "repeat the run with --no-cache" in team.bo.run("--from", "once")["said"]
    assert "--no-cache" not in team.bo.run("--from", "once", "--no-cache")["said"]

    text = "name: commented\ntasks:\n  a: {run: 'true', cache: true}\n  b: {needs: [a], run: 'exit 1'}\n"
    team.ana.write({"c.yaml": text})
    team.ana("run", "c.yaml", code=1)
    team.ana.write({"c.yaml": f"# new\n{text}"})
    team.ana("retry", "commented", "--with", "c.yaml")
    team.ana("wait", "commented", code=1)
    assert team.ana.tasks("commented")["a"]["attempt"] == 1
    assert team.ana("describe", "commented", "--source").stdout == f"# new\n{text}"
    team.ana("run", "c.yaml", code=1)
    assert team.ana.tasks("commented")["a"]["reused_count"] == 1


@pytest.mark.safety
def test_a_file_that_is_reported_as_left_out_reaches_no_reader(team) -> None:
    source = "# Service account to use: key.json\n{name: keyed, code: ., tasks: {t: {cache: true, run: 'true'}}}"
    team.ana.write({"w.yaml": source, ".gitignore": "key.json", "key.json": '{"key": "MARKED-SECRET"}'})
    subprocess.run(["git", "init", "-q"], cwd=team.ana.directory, check=True)
    assert "key.json" in team.ana.run("w.yaml")["said"]
    team.ana("schedule", "set", "keyed", "w.yaml", "--cron", "never")
    team.reader("code", "get", "keyed.1", "got")
    shown = [team.reader(*command, "keyed", "--source").stdout for command in (["describe"], ["schedule", "get"])]
    assert shown == [source] * 2
    assert sorted(path.name for path in (team.reader.directory / "got").iterdir()) == [".ffd", ".gitignore", "w.yaml"]
    assert "keeps:    the workflow file" in team.ana("submit", "w.yaml", "--from", "keyed", "--dry-run").stderr
    assert "are ignored" not in team.ana("submit", "--from", "keyed", "--code", ".", "--dry-run").stderr


def test_a_repeat_does_not_wait_for_a_newer_run_of_the_name(team) -> None:
    data = write_workflow(team.ana, "data", {"run": "true"})
    team.ana.run(data)
    team.ana.run(write_workflow(team.ana, "model", {"run": "true"}, after="data"))
    team.ana.run(data)
    assert "the wait for data.1" in team.bo("submit", "--from", "model", "--dry-run").stderr


def test_a_repeat_keeps_the_doubt_about_its_file(team) -> None:
    async def submit() -> None:
        async with await Client.connect(team.ana.env["FFD_ADDRESS"], token=team.ana.env["FFD_TOKEN"]) as client:
            source = b"{name: doubted, tasks: {t: {run: 'true'}}}"
            await client.submit_one(Submission(source=source, project="a", doubt="the seed is unknown"))

    asyncio.run(submit())
    team.bo("submit", "--from", "doubted")
    page = json.loads(team.bo("get", "doubted.2", "-o", "json").stdout)
    assert [doubt["text"] for doubt in page["doubts"]] == ["the seed is unknown"]


def test_a_log_search_that_reaches_its_limit_prints_only_its_error(team) -> None:
    for _ in range(3):
        team.ana.run(write_workflow(team.ana, "counts", {"run": "seq -f count-%g 2000"}))
    command = [sys.executable, "-m", "ffd.cli.main", "logs", "--grep", "count-.*2"]
    result = subprocess.run(command, env=team.reader.env, capture_output=True, text=True, check=False)
    assert (result.returncode, len(result.stdout.splitlines())) == (7, 1_000)
    assert result.stderr.startswith("error: the search stopped") and "Traceback" not in result.stderr, result.stderr


@pytest.mark.full
def test_a_repeat_waits_for_the_same_run_and_starts_from_the_latest_version(team) -> None:
    first = write_workflow(team.ana, "first", {"run": "true"})
    team.ana.run(first)
    team.ana("run", write_workflow(team.ana, "second", {"run": "exit 1"}, after="first"), code=1)
    team.ana("retry", "second", "--with", write_workflow(team.ana, "second", {"run": "true"}, after="first"))
    team.ana("wait", "second")
    team.ana("set", "second", "description=kept")
    team.ana.run(first)
    said = team.bo.run("--from", "second")["said"]
    assert "the wait for first.1" in said and "the description is the file's" in said
    assert "a retry or restart changed second.1" in said

    team.ana("rm", "first.1", "--yes")
    eventually(lambda: team.ana("describe", "first.1", code=None).returncode)
    assert "waited for first.1, which was deleted" in team.bo.refused("--from", "second.1")
    assert "it waits for first.2" in team.bo.run("--from", "second.1", "--after", "first.2")["said"]
    assert team.bo("submit", "--from", "first.1", code=None).returncode == team.bo("why", "none", code=None).returncode


@pytest.mark.full
def test_a_scheduled_run_keeps_its_time_and_leaves_its_schedule(team) -> None:
    file = write_workflow(team.ana, "nightly", {"run": "echo ${{ run.scheduled_at }}"})
    team.ana("schedule", "set", "nightly", file, "--cron", "0 3 1 1 *")
    team.ana("schedule", "run", "nightly")
    team.ana("wait", "nightly")
    repeat = team.bo.run("--from", "nightly")
    assert repeat["labels"] == {"ffd-from": "nightly.1"} and "run.scheduled_at=" in repeat["said"]
    assert team.bo("logs", "nightly.1").stdout == team.bo("logs", "nightly.2").stdout


@pytest.mark.full
@pytest.mark.safety
def test_a_repeat_keeps_the_packages_and_leaves_the_projects_lock_alone(team, home: Path) -> None:
    task = {"python": {"requirements": "requirements.txt"}, "run": "python -c 'import low; print(low.VERSION)'; sh end"}
    team.ana.write({"requirements.txt": "low", "end": "exit 1"})
    file = write_workflow(team.ana, "locked", task, code=".")

    def version(*arguments: str) -> str:
        team.ana("run", *arguments, code=1)
        return team.ana("logs", "locked/t").stdout.strip()

    assert version(file) == "1.0"
    publish(home / "index", "low", "2.0")
    assert version(file, "--no-cache") == "2.0"
    assert version("--from", "locked.1", "--no-cache") == "1.0"
    team.ana.write({"end": "true"})
    team.ana("retry", "locked", "--with", file)
    team.ana("wait", "locked")
    assert team.ana("logs", "locked/t#2").stdout == "1.0\n"

    team.ana.write({"end": "exit 1"})
    assert version(file) == "2.0"
    team.ana.write({"requirements.txt": "low>0"})
    assert "packages of python_env may be newer" in team.ana("run", file, "--from", "locked.1", code=1).stderr
    assert team.ana("logs", "locked/t").stdout == "2.0\n"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--from", ""], "expected a run"),
        (["w.yaml", "--here"], "--here applies only with --from"),
        ([], "Missing argument"),
    ],
)
def test_a_slip_on_the_command_line_starts_nothing(team, arguments: list[str], message: str) -> None:
    for command in ("run", "submit"):
        assert message in team.bo(command, *arguments, code=2).stderr


@pytest.mark.safety
def test_a_stored_workflow_cannot_select_the_callers_files(team, monkeypatch: pytest.MonkeyPatch) -> None:
    task = {"run": "true", "env": {"A": "ffd-local:mine.txt"}}
    fields = {"labels": {PYTHON_LABEL: "python"}, "params": {"n": {"type": "int", "default": 1}}}
    team.ana.run(write_workflow(team.ana, "marked", task, **fields))
    assert json.loads(team.bo("describe", "marked", "--source", "-o", "json").stdout)["is_python"]
    team.bo.write({"mine.txt": "private"})
    monkeypatch.chdir(team.bo.directory)
    team.bo.run("--from", "marked", "-p", "n=2")
    daemon = ffd.connect(team.bo.env["FFD_ADDRESS"], token=team.bo.env["FFD_TOKEN"], project="a")
    daemon.run("marked").repeat({"n": 3}).wait(check=True)
    blobs = BlobClient(team.bo.env["FFD_ADDRESS"], team.bo.env["FFD_TOKEN"], "a")
    with pytest.raises(Refusal):
        blobs.get(sha256(b"private").hexdigest())
    assert blobs.put(b"private") == sha256(b"private").hexdigest()
