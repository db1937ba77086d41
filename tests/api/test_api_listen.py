"""Tests for address parsing and for the safety checks on listening sockets."""

import os
import socket
import stat
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ffd.api.connections.listen import BoundSocket, Tls, bind
from ffd.errors import PluginError, Refusal
from ffd.protocol.address import Address, default_address, found_address, parse_address, parse_listener

pytestmark = pytest.mark.process

GRPC = ("unix", "grpc", "grpcs")


def listen(text: str, tls: Tls | None = None, remote_auth: bool = False) -> BoundSocket:
    return bind(text, GRPC, "h2", tls, remote_auth)


@pytest.mark.parametrize(
    "text",
    ["unix:/run/ffd.sock", "grpc://127.0.0.1:7070", "grpcs://ffd.example:443", "grpc://[::1]:1", "grpc://localhost:0"],
)
def test_addresses_round_trip(text: str) -> None:
    assert str(parse_address(text)) == text


def test_bare_host_and_port_take_the_first_scheme() -> None:
    assert parse_listener("127.0.0.1:80", ("unix", "http", "https")) == Address("http", host="127.0.0.1", port=80)


@pytest.mark.parametrize(
    "text",
    ["", "unix:", "7070", "ftp://a:1", "https://", "grpc://a:99999", "grpc://a:", "grpc://u@a:1", "unix:" + "x" * 200],
)
def test_invalid_address_error_lists_the_valid_forms(text: str) -> None:
    with pytest.raises(Refusal) as raised:
        parse_address(text)
    assert "unix:PATH" in raised.value.hint


@given(st.text(max_size=40))
def test_any_string_is_parsed_or_rejected(text: str) -> None:
    try:
        address = parse_address(text)
    except Refusal:
        return
    assert parse_address(str(address)) == address


def test_socket_is_found_in_the_runtime_or_state_directory(tmp_path: Path) -> None:
    runtime, state = tmp_path / "run", tmp_path / "state"
    env = {"XDG_RUNTIME_DIR": str(runtime), "XDG_STATE_HOME": str(state)}
    for directory in (runtime / "ffd", state / "ffd"):
        directory.mkdir(parents=True)
    assert found_address(env) == f"unix:{runtime}/ffd/ffd.sock"  # no socket exists, so the default is used
    (state / "ffd/ffd.sock").touch()  # created by a daemon started without XDG_RUNTIME_DIR
    assert found_address(env) == f"unix:{state}/ffd/ffd.sock"
    (runtime / "ffd/ffd.sock").touch()
    assert found_address(env) == f"unix:{runtime}/ffd/ffd.sock"
    assert found_address({**env, "FFD_ADDRESS": "grpc://h:1"}) == "grpc://h:1"


def test_the_default_address_follows_the_environment(tmp_path: Path) -> None:
    assert default_address({"FFD_ADDRESS": "grpc://h:1"}) == "grpc://h:1"
    assert default_address({"XDG_RUNTIME_DIR": str(tmp_path)}) == f"unix:{tmp_path}/ffd/ffd.sock"
    assert default_address({"XDG_RUNTIME_DIR": "/none", "XDG_STATE_HOME": "/s"}) == "unix:/s/ffd/ffd.sock"
    assert default_address({}) == f"unix:{Path.home()}/.local/state/ffd/ffd.sock"


@pytest.mark.parametrize("text", ["grpc://0.0.0.0:0", "grpc://[::]:0", "grpc://192.0.2.1:0", "grpc://some.example:0"])
def test_non_loopback_address_requires_tls(text: str) -> None:
    with pytest.raises(PluginError, match="refusing to listen"):
        listen(text, remote_auth=True)


@pytest.mark.safety
def test_non_loopback_address_requires_token_auth(certificate: Tls) -> None:
    with pytest.raises(PluginError, match="token authentication is not configured"):
        listen("grpcs://0.0.0.0:0", certificate)
    bound = listen("grpcs://0.0.0.0:0", certificate, remote_auth=True)
    bound.close()
    assert bound.address.port > 0


def test_tls_requires_a_valid_certificate(tmp_path: Path) -> None:
    with pytest.raises(PluginError, match="needs a certificate"):
        listen("grpcs://127.0.0.1:0")
    (tmp_path / "bad.pem").write_text("not a certificate")
    bad = str(tmp_path / "bad.pem")
    with pytest.raises(PluginError, match="cannot use the certificate"):
        listen("grpcs://127.0.0.1:0", Tls(bad, bad))
    with pytest.raises(PluginError, match="cannot use the certificate"):
        listen("grpcs://127.0.0.1:0", Tls(str(tmp_path / "none.pem"), bad))


def test_port_in_use_error_names_the_address() -> None:
    first = listen("grpc://127.0.0.1:0")
    with pytest.raises(PluginError, match=f"cannot listen on grpc://127.0.0.1:{first.address.port}"):
        listen(str(first.address))
    first.close()


def test_unix_socket_is_accessible_only_to_its_owner(tmp_path: Path) -> None:
    before = os.umask(0)  # the mode must not depend on the umask
    try:
        bound = listen(f"unix:{tmp_path}/run/ffd.sock")
    finally:
        os.umask(before)
    path = tmp_path / "run/ffd.sock"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
    bound.close()
    bound.close()
    assert not path.exists()


def test_a_stale_socket_is_taken_over_and_a_live_one_is_not(tmp_path: Path) -> None:
    path = tmp_path / "ffd.sock"
    dead = socket.socket(socket.AF_UNIX)
    dead.bind(str(path))
    dead.close()  # a killed daemon leaves the file
    bound = listen(f"unix:{path}")
    with pytest.raises(PluginError, match="another daemon"):
        listen(f"unix:{path}")
    bound.close()


def test_regular_file_at_the_socket_path_is_not_removed(tmp_path: Path) -> None:
    path = tmp_path / "precious"
    path.write_text("data")
    with pytest.raises(PluginError, match="not a socket"):
        listen(f"unix:{path}")
    assert path.read_text() == "data"


def test_closing_leaves_a_successors_socket_alone(tmp_path: Path) -> None:
    path = tmp_path / "ffd.sock"
    first = listen(f"unix:{path}")
    path.unlink()
    second = listen(f"unix:{path}")
    first.close()
    assert path.exists()
    second.close()
