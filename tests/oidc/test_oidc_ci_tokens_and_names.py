"""Token files, and what the commands tell single sign-on users about their names and roles."""

import asyncio
import time

import pytest
from support.oidc.fake_issuer import WAIT_S, WRITERS, daemon_with, ffd

from ffd import connect
from ffd.api.auth import roles
from ffd.client.client import Client
from ffd.errors import Refusal, Unavailable
from ffd.portable import contexts
from ffd.portable.credentials import TokenSource

PROJECT = WRITERS["project"]


@pytest.fixture
def address(issuer, home, monkeypatch):
    with daemon_with(home, [issuer.entry()]) as address:
        monkeypatch.setenv("FFD_ADDRESS", address)
        yield address


@pytest.fixture
def token_file(home, monkeypatch):
    monkeypatch.setenv("FFD_TOKEN_FILE", str(home / "token"))
    return home / "token"


def test_a_token_file_is_reread_and_never_falls_back_to_the_local_user(issuer, address, token_file):
    for content in (None, b"\n", b"\xff"):
        if content:
            token_file.write_bytes(content)
        result = ffd("whoami")
        assert result.exit_code == 4 and "FFD_TOKEN_FILE" in result.stderr
    contexts.write_user_file(contexts.UserFile("lab", {"lab": {"address": address, "token": "other"}}))
    token_file.write_text(issuer.token() + "\n")
    assert "sso:ana" in ffd("whoami").stdout and "FFD_TOKEN_FILE" in ffd("config", "view", "--origin").stdout
    client = connect(address)
    assert not client.runs()
    token_file.write_text("")  # as in the middle of a rewrite
    assert not client.runs()
    token_file.write_text(issuer.token(exp=time.time() - 1))
    with pytest.raises(Refusal, match="expired"):
        client.runs()


@pytest.mark.parametrize("variable", ["FFD_TASK", "FFD_TOKEN"])
def test_a_token_file_is_ignored_in_a_task_and_yields_to_a_token(token_file, monkeypatch, variable):
    token_file.write_text("file")
    assert [TokenSource(*given).token() for given in (["unix:x"], ["unix:x", "own"], [""])] == ["file", "own", ""]
    monkeypatch.setenv(variable, "x")
    assert TokenSource("unix:x").token() == ""


@pytest.mark.slow
def test_a_stream_continues_with_a_rotated_token_file(issuer, address, home, token_file):
    token_file.write_text(issuer.token())
    (home / "w.yaml").write_text("tasks: {a: {run: x, approve: [user:sso:ana]}}")
    run = connect(address, project=PROJECT).submit(home / "w.yaml")
    short_lived = issuer.token(exp=time.time() + 3)
    token_file.write_text(short_lived)

    async def wait_for_expiry():
        async with await Client.connect(address, token=short_lived) as client:
            with pytest.raises(Refusal, match="expired"):
                async for _ in client.events():
                    pass

    async def follow():
        async with await Client.connect(address) as client, asyncio.timeout(WAIT_S):
            batches = client.events(token="0.0")
            await anext(batches)
            token_file.write_text(issuer.token())
            await wait_for_expiry()
            await asyncio.to_thread(run.cancel)
            async for batch in batches:
                if "cancel" in repr(batch).lower():
                    return await batches.aclose()
            pytest.fail("the stream ended with its first token")

    asyncio.run(follow())


def test_login_does_not_claim_that_roles_are_missing_if_the_daemon_cannot_read_them(issuer, home, monkeypatch):
    async def on_a_standby(records, principal):
        raise Unavailable("this daemon is not the leader")

    monkeypatch.setattr(roles, "with_stored_roles", on_a_standby)
    with daemon_with(home, [issuer.entry()], []) as address:
        said = ffd("login", address, "--device").stderr
    assert "logged in as sso:ana" in said and "no role" not in said


def test_can_takes_the_target_of_a_role_as_a_project(issuer, address, monkeypatch):
    monkeypatch.setenv("FFD_TOKEN", issuer.token())
    assert ffd("can", "read", PROJECT).stdout.startswith(f"yes: {PROJECT} is taken as a project")
    assert [ffd("can", *asked).exit_code for asked in (["admin", PROJECT], ["read", "robotics"])] == [4, 4]
    for asked in (["cancel", PROJECT], ["read", "llm.3"], ["read", "7"]):
        assert "there is no run" in ffd("can", *asked).stdout


def test_grants_and_approvers_without_an_issuers_prefix_get_a_warning(issuer, home, monkeypatch):
    tokens = home / "tokens.toml"
    tokens.touch(0o600)
    tokens.write_text(f'[[token]]\nname = "bot"\nsha256 = "{"0" * 64}"\nprojects = ["*"]\ngroups = ["leads"]\n')
    meant = {"group:/ops": "group:sso:/ops", "user:leads": "user:sso:leads"}
    with daemon_with(home, [issuer.entry()], tokens_file=str(tokens)):
        monkeypatch.setenv("FFD_ADDRESS", f"unix:{home}/ffd.sock")
        for subject in (*meant, *meant.values(), "user:bot", "group:leads"):
            (home / "w.yaml").write_text(f"tasks: {{a: {{run: x, approve: ['{subject}']}}}}")
            for result in (ffd("role", "grant", subject, "read", "--project", PROJECT), ffd("submit", "w.yaml")):
                assert result.exit_code == 0
                assert result.stderr.partition("for single sign-on, write ")[2].split("\n")[0] == meant.get(subject, "")
