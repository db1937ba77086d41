"""Tests for client configuration precedence: flag > FFD_* > ./.ffd/config.toml > context > built-in default."""

import os
import stat
from pathlib import Path

import pytest
from support.cli.cli_network import Ffd

from ffd.errors import Refusal
from ffd.portable import contexts as address


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.fixture
def layers(home: Path) -> Path:
    """Create two contexts, and a project file in the parent of the working directory."""
    write(home / ".ffd/config.toml", 'address = "grpc://project:1"\nproject = "p/project"\n')
    write(
        home / "config/ffd/config.toml",
        'context = "lab"\n[contexts.lab]\naddress = "grpc://lab:1"\nproject = "p/lab"\ntoken = "secret"\n'
        '[contexts.other]\naddress = "grpc://other:1"\n',
    )
    return home


def test_each_config_layer_overrides_the_next(layers: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert address.resolve({}).address == ("grpc://project:1", str(layers / ".ffd/config.toml"))
    monkeypatch.setenv("FFD_ADDRESS", "grpc://env:1")
    assert address.resolve({}).address == ("grpc://env:1", "environment FFD_ADDRESS")
    assert address.resolve({"address": "grpc://flag:1"}).address == ("grpc://flag:1", "flag --address")
    monkeypatch.delenv("FFD_ADDRESS")
    (layers / ".ffd/config.toml").unlink()
    assert address.resolve({}).address == ("grpc://lab:1", "context lab")
    (layers / "config/ffd/config.toml").unlink()
    assert address.resolve({}).address == (f"unix:{layers}/runtime/ffd/ffd.sock", "built-in")


def test_a_user_without_a_home_directory_can_name_a_daemon(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)  # /etc/passwd is empty.
    config = address.resolve({"address": "grpc://flag:1"})
    assert (config.address.text, config.state.text) == ("grpc://flag:1", "/.local/state/ffd")


def test_config_accepts_a_utf8_bom_and_rejects_utf16(layers: Path) -> None:
    path = layers / ".ffd/config.toml"
    path.write_text("\ufeff" + path.read_text())
    assert address.resolve({}).address == ("grpc://project:1", str(path))
    path.write_bytes(path.read_text().encode("utf-16"))
    with pytest.raises(Refusal, match="not valid UTF-8") as caught:
        address.resolve({})
    assert caught.value.hint == "save the file as UTF-8"


def test_explicit_context_overrides_the_project_file(layers: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert address.resolve({"context": "other"}).address == ("grpc://other:1", "context other")
    monkeypatch.setenv("FFD_CONTEXT", "other")
    assert address.resolve({}).address == ("grpc://other:1", "context other")
    assert address.resolve({}).project.text == "p/project"  # the context sets no project


def test_context_token_is_sent_only_to_the_context_address(layers: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert address.resolve({}).token.text == ""  # the project file chose the address
    assert address.resolve({"context": "lab"}).token == ("secret", "context lab")
    assert address.resolve({"context": "lab", "address": "grpc://evil:1"}).token.text == ""
    monkeypatch.setenv("FFD_TOKEN", "mine")
    assert address.resolve({}).token == ("mine", "environment FFD_TOKEN")


def test_only_the_default_address_allows_an_embedded_daemon(layers: Path) -> None:
    assert address.resolve({}).chosen
    for path in (".ffd/config.toml", "config/ffd/config.toml"):
        (layers / path).unlink()
    assert not address.resolve({}).chosen
    config = address.resolve({"state": "/some/where"})
    assert (config.address.text, config.chosen) == ("unix:/some/where/ffd.sock", False)


def test_socket_falls_back_to_the_state_directory(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("XDG_RUNTIME_DIR")
    assert address.resolve({}).address.text == f"unix:{home}/state/ffd/ffd.sock"
    assert address.resolve({}).state.text == f"{home}/state/ffd"


def test_project_file_owned_by_another_user_is_ignored(
    layers: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if os.getuid() == 0:
        os.chown(layers / ".ffd/config.toml", 54_321, -1)
    owner = (layers / ".ffd/config.toml").stat().st_uid
    monkeypatch.setattr(os, "getuid", lambda: owner + 1)
    assert address.resolve({}).address.text == "grpc://lab:1"
    assert (
        f"ignoring '{layers}/.ffd/config.toml' because it belongs to another user (UID {owner})"
        in capsys.readouterr().err
    )


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('adress = "x"', "adress: unknown key"),
        ('token = "x"', "token: unknown key"),
        ("address = 3", "address: expected a string"),
        ("address = ", "invalid TOML"),
    ],
)
def test_invalid_project_file_error_names_the_problem(home: Path, text: str, expected: str) -> None:
    write(home / "work/.ffd/config.toml", text)
    with pytest.raises(Refusal, match=expected):
        address.resolve({})


def test_unknown_context_suggests_the_closest_name(layers: Path) -> None:
    with pytest.raises(Refusal) as caught:
        address.resolve({"context": "lba"})
    assert caught.value.hint == "did you mean lab?"


def test_contexts_round_trip_through_a_private_file(ffd: Ffd, home: Path) -> None:
    assert ffd("ctx", "set", "lab", "--address", "grpcs://lab:7", "--project", 'we "quote\\ this').exit_code == 0
    assert ffd("ctx", "set", "lab", "--token-stdin", input="hush\n").exit_code == 0
    assert ffd("ctx", "set", "b.2", "--address", "unix:/x").exit_code == 0
    path = home / "config/ffd/config.toml"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert address.read_user_file() == address.UserFile(
        "lab",
        {
            "b.2": {"address": "unix:/x"},
            "lab": {"address": "grpcs://lab:7", "project": 'we "quote\\ this', "token": "hush"},
        },
    )
    assert ffd("ctx", "use", "b.2").exit_code == 0
    assert address.resolve({}).address == ("unix:/x", "context b.2")
    assert ffd("ctx", "ls", "-o", "name").stdout == "b.2\nlab\n"
    assert "hush" not in ffd("ctx", "ls", "-o", "json").stdout
    assert ffd("ctx", "rm", "b.2").exit_code == 0
    assert address.read_user_file().current == ""


@pytest.mark.safety
@pytest.mark.parametrize(
    ("options", "token"),
    [
        ("--address grpcs://other:7", ""),
        ("--address grpcs://lab:8", ""),
        ("--address grpcs://other:7 --token-stdin", "new"),
        ("--address https://lab:7", "old"),
        ("--project p", "old"),
    ],
)
def test_a_token_stays_with_the_address_that_it_was_saved_for(ffd: Ffd, home: Path, options: str, token: str) -> None:
    assert ffd("ctx", "set", "lab", "--address", "grpcs://lab:7", "--token-stdin", input="old").exit_code == 0
    result = ffd("ctx", "set", "lab", *options.split(), input="new")
    assert (result.exit_code, address.resolve({}).token.text) == (0, token)
    assert ("--token-stdin" in result.stderr) == (not token)


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (("set", "../x", "--address", "unix:/x"), 2),
        (("set", "new"), 2),
        (("set", "new", "--address", "ftp://x"), 2),
        (("set", "new", "--address", "unix:/x", "--project", "a\nb"), 2),
        (("use", "nobody"), 6),
        (("rm", "nobody"), 6),
    ],
)
def test_invalid_context_commands_are_rejected(ffd: Ffd, home: Path, arguments: tuple[str, ...], code: int) -> None:
    assert ffd("ctx", *arguments).exit_code == code
    assert not (home / "config/ffd/config.toml").exists()


def test_config_view_shows_origins_and_hides_the_token(ffd: Ffd, layers: Path) -> None:
    result = ffd("config", "view", "--origin", "--context", "lab")
    assert result.exit_code == 0
    assert "secret" not in result.output
    lines = {line.split()[0]: line.split(maxsplit=2)[1:] for line in result.stdout.splitlines()}
    assert lines["address"] == ["grpc://lab:1", "context lab"]
    assert lines["project"] == ["p/lab", "context lab"]
    assert lines["token"] == ["(set)", "context lab"]
    assert lines["state"] == [f"{layers}/state/ffd", "built-in"]
