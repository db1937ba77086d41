"""The rules of the `Exec` service: finding the replica, auditing, limits and revocation. The runtime is a fake."""

import time
from pathlib import Path

import anyio
import pytest
from msgspec.structs import replace
from support.api.exec_tasks import USER, run, with_tasks
from support.api.scripted import FixedAuth

from ffd.api import server_context
from ffd.api.auth import audit
from ffd.api.limits import ApiLimits
from ffd.errors import FfdError, Refusal

pytestmark = [pytest.mark.anyio, pytest.mark.process]


async def test_a_reference_must_name_one_running_replica(tmp_path: Path) -> None:
    errors = [
        ({"task": ""}, "llm.1 has several running tasks", "choose one: llm.1/train, llm.1/eval"),
        ({"task": "trian"}, "trian", "train"),
        ({"task": "old"}, "llm.1/old is not running (its state is failed)", "ffd why llm.1/old"),
        ({"task": "eval", "item": 2}, "llm.1/eval[2] is not running (its state is ready)", "ffd why 'llm.1/eval[2]'"),
        ({"task": "eval", "item": 3}, "llm.1/eval has no item 3", ""),
        ({"task": "later"}, "llm.1/later is not running (its state is waiting)", "ffd why llm.1/later"),
        ({"rank": 2}, "llm.1/train has no rank 2", "0 to 1"),
        ({"attempt": 9}, "attempt 9 of llm.1/train is not running", "the current attempt"),
    ]
    async with with_tasks(tmp_path) as daemon:
        for replica, message, hint in errors:
            with pytest.raises(Refusal) as raised:
                await run(daemon, "true", **replica)
            assert message in raised.value.message and hint in raised.value.hint
        for argv in (("a\0",), ("",), ("x" * 70_000,)):
            with pytest.raises(Refusal, match="the command"):
                await run(daemon, *argv)
        assert not daemon.engine.runtime.started
        await run(daemon, "true", task="eval", rank=1)
        started = daemon.engine.runtime.started
        assert [(attempt.task, attempt.item, rank) for attempt, rank in started] == [("eval", 1, 1)]


async def test_the_audit_entry_names_the_program_but_not_its_arguments(tmp_path: Path) -> None:
    async with with_tasks(tmp_path, auth=FixedAuth(USER)) as daemon:
        responses = await run(daemon, "/bin/curl", "--user", "ana:hunter22", all_ranks=True)
        assert sorted((each.rank, each.HasField("exit_code")) for each in responses) == [(0, True), (1, True)]
        (entry,) = (await audit.search(daemon.engine.stored_records)).entries
        assert (entry.user, entry.action, entry.project, entry.target) == ("ana", "exec", "team", "llm.1")
        assert entry.detail == "task=train item=0 attempt=0 rank=all program=curl"


@pytest.mark.safety
@pytest.mark.parametrize("cause", ["revoked", "demoted", "expired"])
async def test_a_command_is_killed_and_not_repeated_when_access_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    monkeypatch.setattr(server_context, "REAUTH_INTERVAL_S", 0.01)
    auth = FixedAuth(replace(USER, expires_at_ms=int(time.time() + 3600) * 1000))
    async with with_tasks(tmp_path, auth=auth) as daemon, anyio.create_task_group() as group:
        runtime = daemon.engine.runtime

        async def end_access() -> None:
            await runtime.has_started.wait()
            if cause == "expired":
                monkeypatch.setattr(server_context, "_seconds_left", lambda principal: 0)
            else:
                auth.principal = None if cause == "revoked" else replace(USER, permissions=("write",))

        group.start_soon(end_access)
        with pytest.raises(FfdError, match=r"unknown token|requires the exec permission|credentials expired"):
            await run(daemon, "hang")
        assert (len(runtime.started), runtime.running_count) == (1, 0)


async def test_each_rank_counts_as_a_stream(tmp_path: Path) -> None:
    async with with_tasks(tmp_path, limits=ApiLimits(watchers_count=1)) as daemon:
        with pytest.raises(Refusal, match="open streams"):
            await run(daemon, "hang", all_ranks=True)
        assert daemon.engine.runtime.running_count == 0
        assert (await run(daemon, "true"))[-1].HasField("exit_code")
