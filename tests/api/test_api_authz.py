"""Tests for authentication and authorization."""

import asyncio
import base64
import hmac
import json
import os
import socket
from pathlib import Path
from typing import Any

import jwt
import pytest

from ffd.api.auth import peers
from ffd.api.auth.authz import ALSO_FOR_TASKS, REQUIRED_PERMISSIONS, Authenticator, TokenMinter, permit, permitted
from ffd.core.model import AttemptId
from ffd.errors import PluginError, Refusal, Unavailable
from ffd.plugins.auth.local import LocalAuth
from ffd.plugins.auth.tokens import TokenAuth, add_token, digest, forbidden_mode_bits, new_token
from ffd.plugins.ports import Principal

pytestmark = [pytest.mark.process, pytest.mark.safety]

KEY = bytes(range(32))
ATTEMPT = AttemptId(42, "train", 3, 2)
NOW_S = 1_000_000.0
MINTER = TokenMinter(KEY, lambda: NOW_S)
USER = Principal(name="u", projects=("a",))
ADMIN = Principal(name="root", admin=True)
READER = Principal(name="r", projects=("a",), permissions=("read",))
OPERATOR = Principal(name="o", permissions=("operate",))
NO_PERMISSIONS = Principal(name="n", permissions=())
TASK = Principal(name="task", kind="task", projects=(), attempt=ATTEMPT)


def assert_rejected(code: str, action: Any, *arguments: Any) -> Refusal:
    with pytest.raises(Refusal) as raised:
        result = action(*arguments)
        if asyncio.iscoroutine(result):
            asyncio.run(result)
    assert raised.value.code == code
    return raised.value


# ------------------------------------------------------------------------------------------------------- permissions


@pytest.mark.parametrize("method", sorted(REQUIRED_PERMISSIONS))
def test_each_method_allows_only_principals_with_its_permission(method: str) -> None:
    users = {USER, ADMIN, READER, OPERATOR, NO_PERMISSIONS}
    admitted = {
        "public": {*users, TASK}, "known": users, "read": users - {NO_PERMISSIONS}, "write": {USER, ADMIN},
        "operate": {OPERATOR, ADMIN}, "project_admin": {ADMIN}, "admin": {ADMIN}, "task": {TASK}, "exec": set(),
    }  # fmt: skip
    for principal in users:
        assert (method in permitted(principal)) == (principal in admitted[REQUIRED_PERMISSIONS[method]])
    for principal in (*users, TASK):
        if principal in admitted[REQUIRED_PERMISSIONS[method]] or (principal == TASK and method in ALSO_FOR_TASKS):
            permit(principal, method)
        else:
            with pytest.raises(Refusal):
                permit(principal, method)


def test_principal_without_explicit_permissions_gets_the_defaults() -> None:
    assert USER.granted == ("read", "write")
    assert ADMIN.granted == ("read", "write", "operate", "admin")
    assert TASK.granted == ()
    refusal = assert_rejected("forbidden", permit, READER, "cancel")
    assert refusal.message == "cancel requires the write permission, but r has read"


def test_reading_metrics_requires_no_project() -> None:
    prometheus = Principal(name="prometheus", projects=())
    permit(prometheus, "metrics")
    with pytest.raises(Refusal):
        permit(prometheus, "stop")


# ------------------------------------------------------------------------------------------------------- task tokens


def claims(**changes: Any) -> dict[str, Any]:
    good = {
        "iss": "ffd", "aud": "ffd.task", "iat": int(NOW_S), "exp": int(NOW_S) + 60,
        "workflow": 42, "task": "train", "item": 3, "attempt": 2,
    }  # fmt: skip
    return {name: value for name, value in {**good, **changes}.items() if value is not None}


def signed(payload: dict[str, Any], key: bytes = KEY) -> str:
    """Sign any claims under the header of MINTER's tokens, so that the key ID is no reason to reject them."""
    header = MINTER.mint(ATTEMPT, NOW_S + 60).partition(".")[0]
    text = f"{header}.{jwt.utils.base64url_encode(json.dumps(payload).encode()).decode()}"
    return f"{text}.{jwt.utils.base64url_encode(hmac.digest(key, text.encode(), 'sha256')).decode()}"


def test_token_identifies_its_attempt_until_it_expires() -> None:
    token = MINTER.mint(ATTEMPT, NOW_S + 60)
    assert MINTER.verify(token) == ATTEMPT
    later = TokenMinter(KEY, lambda: NOW_S + 60)
    assert "expired" in assert_rejected("unauthenticated", later.verify, token).message


@pytest.mark.parametrize(
    "changes",
    [
        {"aud": "ffd.user"}, {"aud": ["ffd.task", "x"]}, {"iss": "else"}, {"exp": None}, {"iat": None}, {"aud": None},
        {"iss": None}, {"attempt": None}, {"attempt": "2"}, {"workflow": None}, {"exp": "never"}, {"exp": 0},
    ],
    ids=str,
)  # fmt: skip
def test_token_with_invalid_claims_is_rejected(changes: dict[str, Any]) -> None:
    MINTER.verify(signed(claims()))  # the unmodified claims are valid
    assert_rejected("unauthenticated", MINTER.verify, signed(claims(**changes)))


def test_token_with_wrong_signature_is_rejected() -> None:
    assert_rejected("unauthenticated", MINTER.verify, signed(claims(), bytes(32)))
    assert_rejected("unauthenticated", MINTER.verify, jwt.encode(claims(), jwt.Key.from_secret(KEY * 2, "HS512")))
    unsigned = jwt.encode(claims(), None, algorithm="none")
    assert_rejected("unauthenticated", MINTER.verify, unsigned)
    header, payload, _ = MINTER.mint(ATTEMPT, NOW_S + 60).split(".")
    forged = base64.urlsafe_b64encode(json.dumps(claims(attempt=3)).encode()).rstrip(b"=").decode()
    assert_rejected("unauthenticated", MINTER.verify, f"{header}.{forged}.{payload}")


def test_key_rotation_keeps_existing_tokens_valid() -> None:
    old, new = TokenMinter(KEY, lambda: NOW_S), TokenMinter(b"n" * 32, lambda: NOW_S, [KEY])
    token = old.mint(ATTEMPT, NOW_S + 60)
    without_id = jwt.encode(claims(), jwt.Key.from_secret(KEY))
    assert new.verify(token) == ATTEMPT
    assert jwt.get_unverified_header(token)["kid"].startswith("ffd-")
    assert_rejected("unauthenticated", old.verify, new.mint(ATTEMPT, NOW_S + 60))
    assert_rejected("unauthenticated", new.verify, without_id)


def test_jwt_with_foreign_key_id_is_passed_to_the_auth_plugin() -> None:
    class Issuer:
        async def authenticate(self, token: str, peer: str) -> Principal:
            return Principal(name=jwt.decode(token, options={"verify_signature": False})["sub"])

    token = jwt.encode({"sub": "kim"}, jwt.Key.from_secret(KEY), headers={"kid": "issuer-1"})
    assert asyncio.run(Authenticator(Issuer(), MINTER).principal(f"Bearer {token}", "remote")).name == "kim"


@pytest.mark.parametrize("text", ["", "..", "a.b.c", "x" * 5000, "é.é.é"])
def test_malformed_token_is_rejected(text: str) -> None:
    assert_rejected("unauthenticated", MINTER.verify, text)


def test_short_signing_key_raises_value_error() -> None:
    with pytest.raises(ValueError, match="32 bytes"):
        TokenMinter(b"abc", lambda: NOW_S)


# ------------------------------------------------------------------------------------------------------- authentication


def test_authenticator_distinguishes_tasks_from_users(tmp_path: Path) -> None:
    authenticator = Authenticator(LocalAuth(7), MINTER)
    token = MINTER.mint(ATTEMPT, NOW_S + 60)
    assert asyncio.run(authenticator.principal(f"Bearer {token}", "remote")).attempt == ATTEMPT
    assert asyncio.run(authenticator.principal("", "unix:uid=7")).admin
    assert_rejected("unauthenticated", authenticator.principal, "", "remote")
    assert_rejected("unauthenticated", authenticator.principal, "Basic abc", "unix:uid=7")
    assert_rejected("unauthenticated", authenticator.principal, "Bearer ", "unix:uid=7")
    # An expired task token must not fall back to the connection's peer credentials.
    assert_rejected(
        "unauthenticated", authenticator.principal, f"Bearer {MINTER.mint(ATTEMPT, NOW_S - 1)}", "unix:uid=7"
    )


class AcceptAllAuth:
    """An auth plugin that accepts any token."""

    async def authenticate(self, token: str, peer: str) -> Principal:
        return Principal(name=token[:3])


def test_non_task_tokens_are_passed_to_the_auth_plugin() -> None:
    """OIDC tokens have three dot-separated parts, just like task tokens."""
    authenticator = Authenticator(AcceptAllAuth(), MINTER)
    for token in (
        jwt.encode({"iss": "https://id.example.org", "aud": "ffd", "sub": "ann"}, jwt.Key.from_secret(bytes(32))),
        jwt.encode({"iss": "ffd", "aud": ["ffd.task", "x"]}, jwt.Key.from_secret(bytes(32))),
        "a.b.c", "..", "e30.e30.e30", "é.é.é", "x.W10.y", f"a.{'W' * 1_000}.c",
    ):  # fmt: skip
        assert asyncio.run(authenticator.principal(f"Bearer {token}", "remote")).name == token[:3]
    forged = jwt.encode(claims(), jwt.Key.from_secret(bytes(32)))
    assert_rejected("unauthenticated", authenticator.principal, f"Bearer {forged}", "remote")


@pytest.mark.parametrize(
    ("peer", "admitted"),
    [
        ("unix:uid=7", True), ("loopback:uid=7", True), ("unix:uid=0", True), ("loopback:uid=0", False),
        ("unix:uid=8", False), ("loopback:uid=8", False), ("remote", False), ("", False), ("unix:uid=7x", False),
    ],
)  # fmt: skip
def test_local_auth_accepts_only_the_owner_and_root(peer: str, admitted: bool) -> None:
    if admitted:
        assert asyncio.run(LocalAuth(7).authenticate("", peer)).admin
    else:
        assert_rejected("unauthenticated", LocalAuth(7).authenticate, "", peer)
    assert_rejected("unauthenticated", LocalAuth(7).authenticate, "some-token", peer)


def write_tokens(path: Path, *entries: tuple[str, str, list[str], bool]) -> None:
    path.touch(mode=0o600)
    path.write_text(
        "\n".join(
            f"[[token]]\nname = {name!r}\nsha256 = {sha!r}\nprojects = {projects!r}\nadmin = {str(admin).lower()}"
            for name, sha, projects, admin in entries
        )
    )


def test_tokens_file_stores_only_hashes(tmp_path: Path) -> None:
    token, sha = new_token()
    path = tmp_path / "tokens.toml"
    write_tokens(path, ("ci", sha, ["research/llm"], False))
    auth = TokenAuth(path, LocalAuth(7))
    principal = asyncio.run(auth.authenticate(token, "remote"))
    assert principal == Principal(name="ci", admin=False, projects=("research/llm",))
    assert token not in path.read_text()
    assert_rejected("unauthenticated", auth.authenticate, sha, "remote")  # the hash is not the token
    assert_rejected("unauthenticated", auth.authenticate, "", "remote")
    assert asyncio.run(auth.authenticate("", "unix:uid=7")).admin
    assert_rejected("unauthenticated", TokenAuth(path).authenticate, "", "unix:uid=7")


def test_a_token_is_revoked_by_editing_the_file(tmp_path: Path) -> None:
    token, sha = new_token()
    path = tmp_path / "tokens.toml"
    write_tokens(path, ("ci", sha, ["*"], True))
    auth = TokenAuth(path)
    asyncio.run(auth.authenticate(token, "remote"))
    write_tokens(path)
    assert_rejected("unauthenticated", auth.authenticate, token, "remote")


@pytest.mark.parametrize(
    "content",
    ["[[token]]\nname='x'\n", "nonsense", "[[token]]\nname='x'\nsha256='ABC'\nprojects=[]\n", "[[tokens]]\n", "\xff"],
)
def test_invalid_tokens_file_error_names_the_file(tmp_path: Path, content: str) -> None:
    path = tmp_path / "tokens.toml"
    path.touch(mode=0o600)
    path.write_bytes(content.encode("latin-1"))
    with pytest.raises(PluginError, match=r"tokens\.toml"):
        TokenAuth(path)


def test_corrupted_tokens_file_rejects_callers_without_revealing_its_path(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "tokens.toml"
    token = add_token(path, "ci", ["*"], False)
    auth = TokenAuth(path)
    path.write_text("[[tok")
    with pytest.raises(Unavailable) as caught:
        asyncio.run(auth.authenticate(token, "remote"))
    assert "tokens.toml" not in caught.value.message + caught.value.hint
    assert "tokens.toml" in caplog.text


def test_tokens_are_added_to_the_file(tmp_path: Path) -> None:
    path = tmp_path / "tokens.toml"
    first = add_token(path, 'the "ci"', ["research/llm", "é"], False)
    auth = TokenAuth(path)
    second = add_token(path, "ann", [], True)
    assert asyncio.run(auth.authenticate(first, "remote")) == Principal('the "ci"', projects=("research/llm", "é"))
    assert asyncio.run(auth.authenticate(second, "remote")) == Principal("ann", admin=True, projects=())
    third = add_token(path, "bot", ["*"], False, ["read", "operate"])
    assert asyncio.run(auth.authenticate(third, "remote")).granted == ("read", "operate")
    with pytest.raises(Refusal):
        add_token(path, "a\nb", [], True)
    path.write_text("[[tok")
    with pytest.raises(PluginError):
        add_token(path, "bob", [], True)
    assert path.read_text() == "[[tok"


def test_project_names_in_tokens_file_are_normalized(tmp_path: Path) -> None:
    """Users learn the trailing slash from `ffd ls --project research/`, and editors may add a byte-order mark."""
    path = tmp_path / "tokens.toml"
    token = add_token(path, "ci", ["research/", " teaching"], False)
    assert '["research", "teaching"]' in path.read_text()
    with pytest.raises(Refusal, match="the project name is empty"):
        add_token(path, "ci", ["/"], False)
    text = path.read_text().replace('"research"', '"/research/ "').replace('"teaching"', '" "')
    path.write_text("\ufeff" + text)
    assert asyncio.run(TokenAuth(path).authenticate(token, "remote")).projects == ("research",)


def test_tokens_file_readable_by_other_users_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "tokens.toml"
    write_tokens(path, ("ci", digest("x"), ["*"], False))
    path.chmod(0o640)
    with pytest.raises(PluginError, match="accessible to other users"):
        TokenAuth(path)
    with pytest.raises(PluginError, match="cannot read"):
        TokenAuth(tmp_path / "none.toml")


def test_tokens_are_rejected_while_other_users_can_change_the_file(tmp_path: Path) -> None:
    path = tmp_path / "tokens.toml"
    write_tokens(path, ("ci", digest("x"), ["*"], False))
    auth = TokenAuth(path)
    path.chmod(0o666)
    with pytest.raises(Unavailable):
        asyncio.run(auth.authenticate("x", "remote"))
    path.chmod(0o600)
    assert asyncio.run(auth.authenticate("x", "remote")).name == "ci"


def test_root_owned_tokens_file_may_be_group_readable(monkeypatch: pytest.MonkeyPatch) -> None:
    """Kubernetes mounts secrets in a pod with these permissions."""
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert not 0o440 & forbidden_mode_bits(0) and 0o444 & forbidden_mode_bits(0) and 0o460 & forbidden_mode_bits(0)
    assert 0o440 & forbidden_mode_bits(1000)


# ----------------------------------------------------------------------------------------------------- peer credentials


async def connect_and_identify(listener: socket.socket, host: str = "") -> str:
    """Connect to `listener` and return the peer identity. If `host` is set, connect to it from an IPv6 socket."""
    accepted: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        accepted.set_result(await peers.identify(writer.transport))
        writer.close()

    server = await asyncio.start_server(serve, sock=listener)
    client = socket.socket(socket.AF_INET6 if host else listener.family)
    client.setblocking(False)
    address = (host, listener.getsockname()[1]) if host else listener.getsockname()
    await asyncio.get_running_loop().sock_connect(client, address)
    try:
        return await accepted
    finally:
        client.close()
        server.close()
        await server.wait_closed()


def test_unix_socket_peer_is_identified(tmp_path: Path) -> None:
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(tmp_path / "s"))
    assert asyncio.run(connect_and_identify(listener)) == f"unix:uid={os.getuid()}"


@pytest.mark.parametrize(("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_loopback_peer_is_identified(family: socket.AddressFamily, host: str) -> None:
    listener = socket.socket(family)
    try:
        listener.bind((host, 0))
    except OSError:
        listener.close()
        pytest.skip(f"this machine has no {host}")
    assert asyncio.run(connect_and_identify(listener)) == f"loopback:uid={os.getuid()}"


def test_ipv4_mapped_ipv6_peer_is_identified() -> None:
    """Java clients and gRPC's C library connect this way."""
    if not socket.has_ipv6:
        pytest.skip("this machine has no IPv6")
    listener = socket.socket(socket.AF_INET)
    listener.bind(("127.0.0.1", 0))
    assert asyncio.run(connect_and_identify(listener, "::ffff:127.0.0.1")) == f"loopback:uid={os.getuid()}"


def test_other_hosts_and_unknown_connections_are_treated_as_remote() -> None:
    assert asyncio.run(peers._loopback_peer(("192.0.2.7", 4000), ("192.0.2.1", 80))) == "remote"
    assert asyncio.run(peers._loopback_peer(("127.0.0.1", 1), ("127.0.0.1", 1))) == "remote"
