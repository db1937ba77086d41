"""A new run resumes from the checkpoints of another command only if it says so."""

import os
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import anyio
import pytest
from support.e2e.team import User, team_daemon

import ffd
from ffd.api.submit import earlier_checkpoints
from ffd.api.submit.earlier_checkpoints import RUNS_COUNT
from ffd.errors import Refusal, Unavailable
from ffd.testing.builders import from_yaml

pytestmark = [pytest.mark.slow, pytest.mark.process]

TRAIN = "mkdir -p out; echo $1 >> out/model"
PIPELINE = """
name: pipeline
params: {size: 1, lr: 1, split: a}
tasks:
  prep: {run: "echo ${{ params.size }}"}
  train: {needs: [prep], run: "sh t.sh ${{ params.lr }}", checkpoint: {path: out}}
  score: {needs: [train], run: "echo ${{ params.split }}"}
"""


@pytest.fixture(scope="module")
def owner(tmp_path_factory: pytest.TempPathFactory) -> Iterator[User]:
    with team_daemon(tmp_path_factory.mktemp("checkpoints")) as users:
        yield users["owner"]


@pytest.fixture
def user(owner: User, tmp_path: Path) -> User:
    user = owner.at(tmp_path)
    user.write({"t.sh": TRAIN, "w.yaml": PIPELINE})
    return user


def job(value: int, *options: str) -> tuple[str, ...]:
    return ("--checkpoint", "out", *options, "--", "sh", "t.sh", str(value))


def model(user: User) -> list[str]:
    return (user.directory / "out/model").read_text().split()


@pytest.mark.safety
def test_another_command_is_refused_until_it_says_that_it_continues(user: User) -> None:
    user.run(*job(1))
    last = user.run(*job(1, "--timeout", "1h", "--regex", "loss (?P<loss>.+)"))["handle"]
    error = user.refused(*job(2))
    assert f"{last} left in {user.directory}/out" in error and "--keep-checkpoints" in error
    user.refused(*job(1, "--env", "LR=2"))
    assert model(user) == ["1", "1"]

    user.run(*job(2, "--keep-checkpoints"))
    user.run(*job(2))
    assert model(user) == ["1", "1", "2", "2"]


def test_an_emptied_directory_is_free(user: User) -> None:
    user.run(*job(1))
    (user.directory / "out/model").unlink()
    user.write({"out/.gitkeep": "", "out/empty/.gitkeep": ""})
    user.run(*job(2))
    assert model(user) == ["2"]


def test_after_continues_only_the_runs_that_it_leads_to(user: User) -> None:
    first = user.run(*job(1))["handle"]
    unrelated = user.run("--", "true")["handle"]
    user.refused(*job(2, "--after", unrelated))
    between = user.run("--after", first, "--", "true")["handle"]
    second = user.run(*job(2, "--after", between))["handle"]
    user.run(*job(3, "--after", second))
    assert model(user) == ["1", "2", "3"]


def test_a_repeated_request_and_a_retry_are_not_new_runs(user: User) -> None:
    user.write({"t.sh": f"{TRAIN}; test -e fixed"})
    request = job(1, "--idempotency-key", user.directory.name)
    first = user("submit", *request).stdout.strip()
    user("wait", first, code=1)
    user.write({"fixed": ""})
    user.run(*job(2, "--keep-checkpoints"))
    assert user("submit", *request).stdout.strip() == first
    user("retry", first, "--wait")


def test_only_the_parameters_of_the_training_and_its_upstream_tasks_count(user: User) -> None:
    user.run("w.yaml")
    user.run("w.yaml", "-p", "split=b")
    user.refused("w.yaml", "-p", "lr=2")
    user.refused("w.yaml", "-p", "size=2")
    user.run("w.yaml", "-p", "lr=2", "--keep-checkpoints")
    user.write({"w.yaml": PIPELINE.replace("checkpoint:", "accept_doubts: [shared_checkpoints], checkpoint:")})
    user.run("w.yaml", "-p", "lr=3")
    assert model(user) == ["1", "1", "2", "3"]


def test_a_copy_of_the_code_has_the_checkpoints_only_on_request(user: User) -> None:
    user.run(*job(1))
    user.run("--code", ".", "--checkpoint", "out", "--", "test", "!", "-e", "out/model")
    user.run("--code", ".", "--checkpoint", "out", "--keep-checkpoints", "--", "test", "-e", "out/model")


def test_python_continues_with_an_argument_and_old_runs_count(user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(user.directory)
    monkeypatch.setattr(os, "environ", user.env)
    daemon = ffd.connect()
    daemon.submit("w.yaml").wait()
    for _ in range(RUNS_COUNT):
        daemon.submit({"tasks": {"t": {"run": "true", "when": "false"}}})
    with pytest.raises(Refusal, match="would resume from the checkpoints"):
        daemon.submit("w.yaml", lr=2)
    continuing = ffd.connect(keep_checkpoints=True)
    continuing.submit("w.yaml", lr=2).wait()
    continuing.execute("w.yaml", lr=3)
    assert model(user) == ["1", "2", "3"]


def test_a_search_that_takes_too_long_refuses_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(earlier_checkpoints, "TIMEOUT_S", 0.01)
    monkeypatch.setattr(earlier_checkpoints.EarlierCheckpoints, "_search", lambda *_: anyio.sleep_forever())
    access = Mock(engine=Mock(has_submitted=AsyncMock(return_value=False)))
    command = SimpleNamespace(spec=from_yaml(PIPELINE), project="p", key="")
    with pytest.raises(Unavailable, match="whose checkpoints"):
        anyio.run(earlier_checkpoints.EarlierCheckpoints(Mock()).check, access, command)
