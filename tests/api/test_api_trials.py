"""A trial names the places that it shares with a run, and is offered only to those who could start it."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.api.scripted import FixedAuth, served
from support.api.task_owners import ANA, READER, add_run

from ffd.api.submit.shells import shared_places
from ffd.core.pages import AnswerPage, Explain
from ffd.core.spec import Resources, Task, Volume
from ffd.plugins.ports import Grant
from ffd.views.shell_source import ShellSource

pytestmark = [pytest.mark.anyio, pytest.mark.process]
SETTINGS = {"source": "llm.1/train[0]", "env": {}, "checkpoint_path": ""}
SOURCE = ShellSource(Task(name="train", kind="run", resources=Resources(gpu_count=8)), SETTINGS, "/home/ana", "ready")
OFFER = "ffd shell 'llm.1/train[0]' --gpus 0 --timeout 2m -- ffd-task"


@pytest.mark.parametrize(
    ("fields", "has_code", "places"),
    [
        ({}, True, []),
        ({"workdir": "src"}, False, ["the working directory /home/ana/src"]),
        ({"workdir": "/data"}, True, ["the working directory /data"]),
        ({"workdir": "/tmp/a", "scratch_dirs": ("/tmp",)}, True, []),
        ({"volumes": (Volume("a", "/a"), Volume("b", "/b", read_only=True))}, True, ["the volume at /a"]),
    ],
)
def test_shared_places(fields: dict[str, Any], has_code: bool, places: list[str]) -> None:
    source = replace(SOURCE, task=replace(SOURCE.task, **fields))
    assert shared_places(source, has_code).places == (*places, "$FFD_RUN_DIR")


async def test_who_is_offered_the_trial(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def why(*arguments: Any) -> Explain:
        answer = AnswerPage(summary="queued", task="train", state="ready")
        return Explain(subject="llm.1", state="running", headline="queued", answer=answer)

    async def shell_source(*arguments: Any) -> ShellSource:
        return source

    auth = FixedAuth(ANA)
    async with served(tmp_path, auth=auth, exec_own_tasks=True) as daemon, daemon.client() as client:
        monkeypatch.setattr(daemon.engine, "why", why)
        monkeypatch.setattr(daemon.engine, "shell_source", shell_source, raising=False)
        for auth.principal, owner, source, is_offered in (  # noqa: B007
            (ANA, "ana", SOURCE, True),
            (ANA, "bob", SOURCE, False),
            (READER, "ana", SOURCE, False),
            (replace(ANA, grants=(*ANA.grants, Grant("team", "exec"))), "bob", SOURCE, True),
            (replace(ANA, grants=(Grant("team", "exec"),)), "bob", SOURCE, False),
            (ANA, "ana", replace(SOURCE, has_started=True), False),
            (ANA, "ana", replace(SOURCE, task=Task(name="train", kind="run")), False),
        ):
            answer = (await client.why(add_run(daemon, owner))).answer
            assert answer and (OFFER in "".join(answer.actions)) == is_offered
