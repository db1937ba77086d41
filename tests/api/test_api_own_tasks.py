"""`daemon.exec_own_tasks` lets a user with `write` enter their own workflows, and no others."""

from pathlib import Path

import anyio
import pytest
from msgspec.structs import replace
from support.api.scripted import FixedAuth, served
from support.api.task_owners import ANA, READER, add_run

from ffd.api import server_context
from ffd.core.model import AttemptId
from ffd.errors import Refusal
from ffd.plugins.ports import Principal
from ffd.proto.ffd.v1 import exec_pb2 as pb

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.safety]
CASES = (  # the caller, who submitted, who retried, and whether the setting lets the caller in
    (ANA, "ana", "", True),
    (ANA, "ana", "ana", True),
    (ANA, "ana", "bob", False),
    (ANA, "bob", "ana", False),
    (ANA, "bob", "", False),
    (ANA, "", "", False),
    (READER, "ana", "", False),
    (replace(ANA, is_job=True), "ana", "", False),
)


async def ignore(response: object) -> None:
    pass


async def first_attempt(workflow: int, task: str, item: int) -> list[AttemptId]:
    return [AttemptId(workflow, task, item, 1)]


@pytest.mark.parametrize("is_on", [False, True])
async def test_only_the_owner_enters_and_only_with_the_setting(tmp_path: Path, is_on: bool) -> None:
    auth = FixedAuth(ANA)
    async with served(tmp_path, auth=auth, exec_own_tasks=is_on) as daemon, daemon.client() as client:
        daemon.engine.attempts = first_attempt
        assert ("stack" in (await client.whoami()).verbs) == is_on
        for auth.principal, by, retried_by, is_owner in CASES:
            replica = {"ref": add_run(daemon, by, retried_by), "task": "train"}
            assert (await client.can("exec", replica["ref"])).allowed == (is_on and is_owner)
            for call, first in (
                (client._exec, pb.ExecRequest(replica=replica, argv=["true"])),
                (client._port_forward, pb.PortForwardRequest(replica=replica, port=80)),
                (lambda first, _, receive: client._copy(first, receive), pb.CopyRequest(replica=replica)),
            ):
                if is_on and is_owner:
                    await call(first, None, ignore)
                    continue
                with pytest.raises(Refusal, match="requires the exec permission") as refusal:
                    await call(first, None, ignore)
                project = "PROJECT" if auth.principal is READER and not is_on else "team"
                assert refusal.value.hint == f"ask an admin to run `ffd role grant user:ana exec --project {project}`"


async def test_an_owner_stays_until_it_loses_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_context, "REAUTH_INTERVAL_S", 0.01)

    class Demoting:
        checks_count = 0

        async def authenticate(self, token: str, peer: str) -> Principal:
            self.checks_count += daemon.engine.runtime.running_count
            return ANA if self.checks_count < 3 else READER

    auth = Demoting()
    async with served(tmp_path, auth=auth, exec_own_tasks=True) as daemon, daemon.client() as client:
        first = pb.ExecRequest(replica={"ref": add_run(daemon, "ana"), "task": "train"}, argv=["hang"])
        with anyio.fail_after(60), pytest.raises(Refusal, match="has read there"):
            await client._exec(first, None, ignore)
        assert auth.checks_count >= 3
