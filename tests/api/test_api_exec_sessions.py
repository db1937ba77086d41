"""A command or a forwarded connection outlives its token, but only for the same user with `exec` in the project."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest
from msgspec.structs import replace
from support.api.fake_replicas import FakeStream
from support.api.scripted import Served, served

from ffd.api import server_context
from ffd.client import exec_client
from ffd.errors import FfdError, Refusal
from ffd.plugins.ports import Grant, Principal
from ffd.proto.ffd.v1 import exec_pb2 as pb
from ffd.proto.ffd.v1.exec_grpc import ExecStub

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.safety]
ANA = Principal("ana", projects=(), permissions=(), grants=(Grant("team", "exec"),))
REPLICA = {"ref": "llm", "task": "train"}


class Tokens:
    """An auth plugin that counts how often it has accepted each token."""

    def __init__(self) -> None:
        self.users = {"old": ANA}
        self._accept, self._accepted = anyio.create_memory_object_stream[str](float("inf"))

    async def authenticate(self, token: str, peer: str) -> Principal:
        if token not in self.users:
            raise Refusal("unknown token", code="unauthenticated")
        self._accept.send_nowait(token)
        return self.users[token]

    async def accepted(self, token: str, count: int) -> None:
        """Wait until `token` has been accepted `count` more times."""
        while count:
            count -= await self._accepted.receive() == token

    def close(self) -> None:
        self._accept.close()
        self._accepted.close()


class Stalled(FakeStream):
    """A command or connection that neither reads its input nor ends."""

    def __init__(self) -> None:
        super().__init__(None)
        self.has_input = anyio.Event()

    async def write(self, data: bytes) -> None:
        self.has_input.set()
        await anyio.sleep_forever()


class OpenSession:
    """A call whose input is stalled. `error` is set once it has ended."""

    def __init__(self, daemon: Served, tokens: Tokens, token_file: Path) -> None:
        self.daemon, self.tokens, self.token_file = daemon, tokens, token_file
        self.id, self.error, self.has_ended = "", "", anyio.Event()

    def use_token(self, token: str, user: Principal) -> None:
        self.tokens.users[token] = user
        self.token_file.write_text(token)

    async def renew(self, token: str) -> None:
        async with self.daemon.client(token=token) as client:
            await client._connection.call(ExecStub, "Renew", pb.RenewRequest(session=self.id))


@pytest.fixture(params=["exec", "port_forward"])
def opened(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(server_context, "REAUTH_INTERVAL_S", 0.01)
    monkeypatch.setattr(exec_client, "TOKEN_POLL_S", 0.01)
    monkeypatch.setenv("FFD_TOKEN_FILE", str(tmp_path / "token"))
    is_exec = request.param == "exec"
    first = pb.ExecRequest(replica=REPLICA) if is_exec else pb.PortForwardRequest(replica=REPLICA, port=80)

    async def endless_input() -> AsyncIterator[Any]:
        while True:
            yield pb.ExecRequest(stdin=bytes(1 << 16)) if is_exec else pb.PortForwardRequest(data=bytes(1 << 16))

    async def ignore(response: object) -> None:
        pass

    async def call(session: OpenSession) -> None:
        async with session.daemon.client() as client:
            try:
                await (client._exec if is_exec else client._port_forward)(first, endless_input(), ignore)
            except FfdError as error:
                session.error = error.message
        session.has_ended.set()

    @asynccontextmanager
    async def open_session() -> AsyncIterator[OpenSession]:
        tokens, stalled = Tokens(), Stalled()

        @asynccontextmanager
        async def stall(*arguments: object) -> AsyncIterator[Stalled]:
            yield stalled

        async with served(tmp_path, auth=tokens) as daemon, anyio.create_task_group() as group:
            daemon.engine.add_task(daemon.engine.add("llm", "team").id, "train")
            daemon.engine.runtime.exec = daemon.engine.runtime.connect = stall
            session = OpenSession(daemon, tokens, tmp_path / "token")
            session.use_token("old", replace(ANA, expires_at_ms=in_seconds(100)))
            group.start_soon(call, session)
            await stalled.has_input.wait()
            session.id = first.session
            yield session
            group.cancel_scope.cancel()
        tokens.close()

    return open_session()


def in_seconds(seconds: int) -> int:
    return int(time.time() + seconds) * 1000


def advance(monkeypatch: pytest.MonkeyPatch, seconds: int) -> None:
    monkeypatch.setattr(server_context, "_seconds_left", lambda user: (user.expires_at_ms - in_seconds(seconds)) / 1000)


async def test_a_session_lasts_as_long_as_its_newest_token(opened: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    async with opened as session:
        session.use_token("new", replace(ANA, groups=("another",), expires_at_ms=in_seconds(300)))
        await session.tokens.accepted("new", 2)
        del session.tokens.users["old"]
        advance(monkeypatch, 200)
        await session.tokens.accepted("new", 3)
        assert not session.has_ended.is_set()
        advance(monkeypatch, 400)
        await session.has_ended.wait()
        assert "expired" in session.error


async def test_a_session_ends_when_its_user_is_blocked(opened: Any) -> None:
    async with opened as session:
        session.tokens.users["admin"] = Principal("admin", admin=True)
        async with session.daemon.client(token="admin") as admin:
            await admin.block_user(ANA.name)
        await session.has_ended.wait()
        assert session.error == f"{ANA.name} is blocked"


async def test_only_the_same_user_with_exec_in_the_project_can_renew(opened: Any) -> None:
    async with opened as session:
        for user, code in (
            (replace(ANA, name="bob"), "not_found"),
            (replace(ANA, grants=(Grant("team", "admin"),)), "forbidden"),
            (replace(ANA, grants=(Grant("team", "write"), Grant("team/sub", "exec"))), "forbidden"),
            (replace(ANA, expires_at_ms=1), "unauthenticated"),
        ):
            session.tokens.users["new"] = user
            with pytest.raises(Refusal) as raised:
                await session.renew("new")
            assert raised.value.code == code
        assert not session.has_ended.is_set()
        del session.tokens.users["old"]
        await session.has_ended.wait()
        assert "unknown token" in session.error
        session.tokens.users["new"] = ANA
        with pytest.raises(Refusal, match="no open session"):
            await session.renew("new")


async def test_a_change_of_roles_ends_a_session_only_if_it_removes_exec_in_the_project(opened: Any) -> None:
    async with opened as session:
        session.use_token("new", ANA)
        await session.tokens.accepted("new", 2)
        session.tokens.users["new"] = replace(ANA, grants=(*ANA.grants, Grant("other", "exec")))
        await session.tokens.accepted("new", 3)
        assert not session.has_ended.is_set()
        session.tokens.users["new"] = replace(ANA, grants=(Grant("team", "admin"), Grant("other", "exec")))
        await session.has_ended.wait()
        assert "requires the exec permission in project team" in session.error
