"""A key that is passed with --env belongs to the run, its retries and its submitter's repeats."""

import asyncio
import json
import sqlite3
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest
from support.e2e.team import User, team_daemon
from support.waiting import eventually

import ffd
from ffd.client import Client
from ffd.daemon.backup.database import read_contents
from ffd.errors import Refusal
from ffd.protocol.schedule_shapes import Timetable
from ffd.protocol.shapes import Submission

pytestmark = [pytest.mark.slow, pytest.mark.safety]

ANAS, BOS = "hf_madeup_of_ana_0123456789", "hf_madeup_of_bo_9876543210"
SCRIPT = 'echo "key=$HF_TOKEN"; printf %s "$HF_TOKEN" | sha256sum'
FILE = f"""\
name: NAME
tasks:
  main:
    secrets: {{HF_TOKEN: '@submitter'}}
    run: {SCRIPT}
"""


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("keys")


@pytest.fixture(scope="module")
def users(home: Path) -> Iterator[dict[str, User]]:
    with team_daemon(home) as users:
        users["ana"].env["HF_TOKEN"] = ANAS
        users["bo"].env["HF_TOKEN"] = BOS
        yield users


def job(name: str, script: str = SCRIPT) -> tuple[str, ...]:
    return "--name", name, "--no-code", "--", "sh", "-c", script


def has_used(user: User, run: str, key: str) -> bool:
    log = user("logs", run).stdout
    assert "key=***" in log
    return sha256(key.encode()).hexdigest() in log


def key_records(home: Path) -> set[str]:
    (database,) = home.rglob("*.db")
    with closing(sqlite3.connect(f"{database.as_uri()}?mode=ro", uri=True)) as connection:
        return {name for (name,) in connection.execute("SELECT name FROM meta WHERE name LIKE '~run-secrets/%'")}


def test_the_task_gets_the_key_and_a_stored_secret_keeps_its_value(users: dict[str, User]) -> None:
    ana = users["ana"]
    daemon = ffd.connect(ana.env["FFD_ADDRESS"], token=ana.env["FFD_TOKEN"], project="a")

    async def store() -> None:
        async with await Client.connect(ana.env["FFD_ADDRESS"], token=ana.env["FFD_TOKEN"], project="a") as client:
            await client.set_secret("env/HF_TOKEN", "the stored value")

    assert "warning" not in ana.run("--env", "HF_TOKEN", *job("passed"))["said"].replace("warning: with --no-code", "")
    asyncio.run(store())
    ana.run("--env", f"HF_TOKEN={BOS}", *job("typed"))
    ana.run("--secret", "HF_TOKEN", *job("stored"))
    assert has_used(ana, "passed", ANAS) and has_used(ana, "typed", BOS) and has_used(ana, "stored", "the stored value")
    assert [secret["name"] for secret in json.loads(ana("secret", "ls", "-o", "json").stdout)] == ["env/HF_TOKEN"]
    repeat = daemon.run("passed.1").repeat()
    repeat.wait()
    assert sha256(ANAS.encode()).hexdigest() in repeat.logs()


def test_a_url_with_a_password_is_a_key(users: dict[str, User]) -> None:
    ana, url = users["ana"], "postgres://ana:madeup-pw@db/runs"
    script = 'echo "key=$DATABASE_URL $GITHUB_PAT"; printf %s "$DATABASE_URL" | sha256sum'
    ana.run("--env", f"DATABASE_URL={url}", "--env", f"GITHUB_PAT={BOS}", *job("address", script))
    ana.run("--from", "address.1")
    assert has_used(ana, "address.1", url) and has_used(ana, "address.2", url)
    seen = users["bo"]("describe", "address.1", "--source").stdout + users["bo"]("logs", "address.1").stdout
    assert "madeup" not in seen


@pytest.mark.parametrize(
    "variable",
    [
        "REPO_URL=git+https://ghp_madeup0123456789@x.test/r",
        "SENTRY_DSN=https://madeup0123456789:@x.test/1",
        "UV_INDEX_URL=https://ana:madeup@x.test/simple",
        "UV_INDEX=a=https://x.test/simple b=https://ana:madeup@y.test/simple",
        "UV_DEFAULT_INDEX=https://ana:madeup@x.test/simple",
        "PIP_FIND_LINKS=https://ana:madeup@x.test/wheels",
        "UV_PYTHON_INSTALL_MIRROR=https://ana:madeup@x.test/python",
        "REPO=https://ana:madeup@x.test/r",
        "PIP_ARGS=--pre -i https://ghp_madeup0123456789@x.test/simple",
    ],
)
def test_a_url_with_a_token_and_the_login_of_an_index_are_keys(users: dict[str, User], variable: str) -> None:
    printed = users["ana"]("run", "--print", "--env", variable, *job("login")).stdout
    assert "@submitter" in printed and "madeup" not in printed


def test_a_log_masks_the_token_of_a_url(users: dict[str, User]) -> None:
    script = 'echo "$REPO_URL" | tr /@ "  "'
    users["ana"].run("--env", "REPO_URL=https://ghp_madeup0123456789@x.test/r", *job("token", script))
    assert "*** x.test" in users["bo"]("logs", "token.1").stdout


def test_a_login_under_an_ordinary_name_reaches_only_the_task(users: dict[str, User]) -> None:
    ana, bo = users["ana"], users["bo"]
    url = "https://ana:madeup-password@x.test/r"
    ana.run("--env", f"REPO={url}", *job("repo", SCRIPT.replace("HF_TOKEN", "REPO")))
    ana.run("--from", "repo.1")
    assert has_used(bo, "repo.1", url) and has_used(bo, "repo.2", url)
    assert "madeup" not in bo("describe", "repo.1", "--document").stdout
    assert "--env REPO" in bo("run", "--from", "repo.1", code=None).stderr

    error = ana("run", "--env", f"REPO={url}/{{part}}", "--sweep", "part=a,b", *job("swept"), code=2).stderr
    assert "REPO has a login and a swept value" in error and "madeup" not in error


def test_other_variables_stay_in_the_file(users: dict[str, User]) -> None:
    variables = (
        "SORT_KEY=timestamp",
        "EOS_TOKEN=<|endoftext|>",
        "DATA_KEY=datasets/imagenet/{part}",
        "MODE=" + "x" * 20,
        "BASE_URL=https://ana@x.test:8443/v1",
        "REPO=git+ssh://git@x.test/r@v1",
        "IMAGE=docker://python:3.12@sha256:4f1c",
        "TARGETS=http://x.test:80,ana@x.test",
        "REPO_URL=https://a-long-organization@x.test/r",
        "DATA_URL=abfss://imagenet-2012-train@x.test/a",
        "UV_INDEX=https://x.test/simple",
        "RENDER_PASS=diffuse",
    )
    options = [word for variable in variables for word in ("--env", variable)]
    printed = users["ana"]("run", "--print", "--sweep", "part=a,b", *options, *job("plain")).stdout
    assert "secrets" not in printed and "timestamp" in printed and "<|endoftext|>" in printed


def test_only_the_submitters_repeat_gets_the_key(users: dict[str, User]) -> None:
    ana, bo = users["ana"], users["bo"]
    ana.run("--env", "HF_TOKEN", *job("again"))
    ana.at(ana.directory, HF_TOKEN="another value in the terminal").run("--from", "again.1")
    assert has_used(ana, "again.2", ANAS)
    assert "needs your own value of HF_TOKEN" in bo("submit", "--from", "again.1", code=2).stderr
    assert (
        "--env HF_TOKEN" in bo("submit", "--from", "again.1", "--", "sh", "-c", "echo $HF_TOKEN | rev", code=2).stderr
    )
    bo.run("--from", "again.1", "--env", "HF_TOKEN")
    assert has_used(bo, "again.3", BOS)
    assert "needs your own value" in ana("submit", "--from", "again.3", code=2).stderr
    ana.run("--from", "again.1", "--env", "HF_TOKEN=short one")
    assert has_used(ana, "again.4", "short one")


def test_anyone_can_retry_but_only_the_submitter_can_change_the_run(users: dict[str, User]) -> None:
    ana, bo = users["ana"], users["bo"]
    text = FILE.replace("NAME", "retried")
    ana.write({"retried.yaml": f"{text.rstrip()}; false\n", "fixed.yaml": text})
    ana.write({"more.yaml": text.replace("{HF_TOKEN:", "{API_KEY: '@submitter', HF_TOKEN:")})
    bo.write({"fixed.yaml": text})
    ana("run", "retried.yaml", "--env", "HF_TOKEN", code=1)
    bo("retry", "retried.1", "--wait", "--yes", code=1)
    assert has_used(bo, "retried.1/main#2", ANAS)
    refused = bo("retry", "retried.1", "--with", "fixed.yaml", "--yes", code=None)
    assert refused.returncode and "only they can change what it runs" in refused.stderr
    assert "submitted without API_KEY" in ana("retry", "retried.1", "--with", "more.yaml", "--yes", code=None).stderr
    ana("retry", "retried.1", "--with", "fixed.yaml", "--wait", "--yes")
    assert has_used(ana, "retried.1/main#3", ANAS)


def test_a_rotation_encrypts_the_keys_of_runs_again(users: dict[str, User], home: Path) -> None:
    users["ana"].run("--env", "HF_TOKEN", *job("rotated"))
    (database,) = home.rglob("*.db")
    before = read_contents(database).secret_key_ids
    users["owner"]("secret", "rotate")
    assert before and before.isdisjoint(read_contents(database).secret_key_ids)
    (key_file,) = home.rglob("secret.keys")
    key_file.write_text(key_file.read_text().split()[0])
    users["ana"].run("--from", "rotated.1")
    assert has_used(users["ana"], "rotated.2", ANAS)


def test_only_the_submitters_shell_gets_the_key(users: dict[str, User]) -> None:
    owner = users["owner"].at(users["owner"].directory, HF_TOKEN=BOS)
    owner.write({"entered.yaml": FILE.replace("NAME", "own")})
    owner.run("entered.yaml", "--env", "HF_TOKEN")
    users["ana"].run("--env", "HF_TOKEN", *job("entered"))
    terminal = users["owner"]
    assert f"[{BOS}]" in terminal("shell", "own.1/main", "--", "sh", "-c", "echo [$HF_TOKEN]").stdout
    other = terminal("shell", "entered.1/main", "--", "sh", "-c", "echo [$HF_TOKEN]")
    assert "[]" in other.stdout and "the shell lacks HF_TOKEN" in other.stderr


def test_a_printed_file_needs_the_key_again(users: dict[str, User]) -> None:
    ana = users["ana"]
    printed = ana("run", "--print", "--env", "HF_TOKEN", *job("printed")).stdout
    assert ANAS not in printed
    ana.write({"printed.yaml": printed, "plain.yaml": "tasks: {t: {run: 'true'}}"})
    assert "--env HF_TOKEN" in ana("submit", "printed.yaml", code=2).stderr
    assert "no task expects your value of HF_TOKEN" in ana("submit", "plain.yaml", "--env", "HF_TOKEN", code=2).stderr
    assert "ffd secret set" in ana("schedule", "set", "nightly", "printed.yaml", "--cron", "0 3 * * *", code=2).stderr
    ana.run("printed.yaml", "--env", "HF_TOKEN")
    assert has_used(ana, "printed", ANAS)


def test_an_idempotency_key_matches_a_job_that_has_the_key_in_its_file(users: dict[str, User]) -> None:
    """Version 0.11.0 stored such jobs."""
    ana = users["ana"]
    printed = ana("run", "--print", "--env", "HF_TOKEN", *job("once")).stdout
    old_file = printed.replace("secrets: {HF_TOKEN: '@submitter'}", f"env: {{HF_TOKEN: {BOS}}}")
    assert old_file != printed

    async def submit() -> None:
        async with await Client.connect(ana.env["FFD_ADDRESS"], token=ana.env["FFD_TOKEN"], project="a") as client:
            await client.submit(old_file.encode(), filename="<command>", key="once")

    asyncio.run(submit())
    assert ana("submit", "--idempotency-key", "once", "--env", f"HF_TOKEN={BOS}", *job("once")).stdout == "once.1\n"


def test_programs_send_keys_with_the_client_or_over_http(users: dict[str, User]) -> None:
    ana = users["ana"]
    source = FILE.replace("NAME", "sent")

    async def submit() -> None:
        async with await Client.connect(ana.env["FFD_ADDRESS"], token=ana.env["FFD_TOKEN"], project="a") as client:
            await client.submit(source.encode(), secrets={"HF_TOKEN": ANAS}, key="sent")
            assert (await client.submit(source.encode(), secrets={"HF_TOKEN": BOS}, key="sent")).duplicate
            await client.submit_many([Submission(source=source.encode(), secrets={"HF_TOKEN": BOS})])
            for value, problem in (("a\0b", "NUL"), ("x" * 70_000, "size limit")):
                with pytest.raises(Refusal, match=problem):
                    await client.submit(source.encode(), secrets={"HF_TOKEN": value})
            with_key = Submission(source=source.encode(), secrets={"HF_TOKEN": ANAS})
            with pytest.raises(Refusal, match="only to the submission of a new run"):
                await client.set_schedule("keyed", Timetable("0 3 * * *"), with_key)

    asyncio.run(submit())
    body = json.dumps({"source": source, "project": "a", "secrets": {"HF_TOKEN": "sent over HTTP"}}).encode()
    headers = {"Authorization": f"Bearer {ana.env['FFD_TOKEN']}", "Content-Type": "application/json"}
    url = ana.env["FFD_ADDRESS"].replace("grpc", "http") + "/api/v1/workflows"
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(urllib.request.Request(url, body, headers)):
        ana("wait", "sent.1", "sent.2", "sent.3")
    assert has_used(ana, "sent.1", ANAS) and has_used(ana, "sent.2", BOS) and has_used(ana, "sent.3", "sent over HTTP")


def test_the_key_is_deleted_with_its_run(users: dict[str, User], home: Path) -> None:
    ana = users["ana"]
    first = ana.run("--env", "HF_TOKEN", *job("removed"))
    ana.run("--from", "removed.1")
    before = key_records(home)
    ana("rm", "removed.1", "--yes")
    eventually(lambda: before - key_records(home) == {f"~run-secrets/{first['id']}"})
    ana.run("--from", "removed.2")
    assert has_used(ana, "removed.3", ANAS)


def test_bad_keys_are_refused_without_being_quoted(users: dict[str, User]) -> None:
    ana = users["ana"]
    error = ana("run", "--env", f"HF_TOKEN={ANAS}\udcff", *job("bad"), code=2).stderr
    assert "HF_TOKEN is not valid UTF-8" in error and ANAS not in error
    assert (
        "both --env and --secret" in ana("run", "--env", "HF_TOKEN", "--secret", "HF_TOKEN", *job("bad"), code=2).stderr
    )
    ana.write({"bad.yaml": "tasks: {t: {run: 'true', secrets: {BUCKET: '@submitter'}}}"})
    assert "needs your own value of BUCKET" in ana("submit", "bad.yaml", code=None).stderr

    async def submit_plain_value() -> None:
        source = b"tasks: {t: {run: 'true', secrets: {BUCKET: '@submitter'}}}"
        async with await Client.connect(ana.env["FFD_ADDRESS"], token=ana.env["FFD_TOKEN"], project="a") as client:
            await client.submit(source, secrets={"BUCKET": "s3://models"})

    with pytest.raises(Refusal, match="BUCKET: @submitter needs a name that ends in TOKEN"):
        asyncio.run(submit_plain_value())
