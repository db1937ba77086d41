"""doctor, version, completion, and the settings that `daemon run` makes of flags and files."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import subprocess
from pathlib import Path

import pytest
from cli_network import Ffd, Network

from ffd import __version__
from ffd.cli.daemon import settings_of
from ffd.cli.session import Session
from ffd.core.pages import DaemonPage
from ffd.errors import Refusal
from ffd.plugins.auth.tokens import TokenAuth


def findings(ffd: Ffd, *arguments: str) -> dict[str, str]:
    result = ffd("doctor", "-o", "json", *arguments)
    found = {entry["check"]: entry["verdict"] for entry in json.loads(result.stdout)}
    assert result.exit_code == ("fail" in found.values())
    return found


def test_doctor_leaves_nothing_behind(ffd: Ffd, home: Path) -> None:
    found = findings(ffd)
    assert set(found.values()) <= {"ok", "warn"}
    assert (found["python"], found["state"], found["daemon"]) == ("ok", "ok", "ok")
    assert list((home / "state/ffd").iterdir()) == []


def test_doctor_fails_where_nobody_listens_at_a_named_address(ffd: Ffd, home: Path) -> None:
    assert findings(ffd, "--address", f"unix:{home}/none.sock")["daemon"] == "fail"


def test_doctor_asks_the_daemon_that_is_there(ffd: Ffd, network: Network, home: Path) -> None:
    path = home / "runtime" / "s.sock"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        assert findings(ffd, "--address", f"unix:{path}")["daemon"] == "ok"
        network.daemon = DaemonPage(version="0.1.0", role="leader", degraded="storage full")
        assert findings(ffd, "--address", f"unix:{path}")["daemon"] == "warn"


def test_doctor_looks_where_the_settings_say(ffd: Ffd, network: Network, home: Path) -> None:
    path, settings = home / "runtime" / "s.sock", home / "ffd.toml"
    settings.write_text(f'[daemon]\nstate_dir = "{home}/lib"\nlisten = ["grpcs://127.0.0.1:1", "unix:{path}"]\n')
    shown = ffd("doctor", "--config", str(settings)).stdout
    assert f"{home}/lib is writable" in shown and str(path) in shown and "not running\n" in shown
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        network.daemon = DaemonPage(version="0.1.0", role="leader")
        assert f"leader, at unix:{path}" in ffd("doctor", "--config", str(settings)).stdout


@pytest.mark.parametrize(
    ("more", "verdict"),
    [
        ("", "fail"),
        ('tls_cert = "c"\ntls_key = "k"\n', "fail"),
        ('tls_cert = "c"\ntls_key = "k"\ntokens_file = "t"\n', "ok"),
    ],
)
def test_doctor_says_when_no_daemon_would_listen_there(ffd: Ffd, home: Path, more: str, verdict: str) -> None:
    (home / "ffd.toml").write_text(f'[daemon]\nlisten = ["grpcs://0.0.0.0:7443"]\n{more}')
    assert findings(ffd, "--config", f"{home}/ffd.toml")["addresses"] == verdict


def test_doctor_fails_for_a_socket_that_cannot_be(ffd: Ffd, home: Path) -> None:
    assert findings(ffd, "--address", f"unix:{home}/{'x' * 120}")["socket"] == "fail"
    (home / "runtime" / "ffd").mkdir()
    (home / "runtime" / "ffd").chmod(0o777)
    assert findings(ffd)["socket"] == "warn"


def test_doctor_fails_without_a_place_for_the_state(ffd: Ffd, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (home / "file").write_text("")
    monkeypatch.setenv("FFD_STATE", str(home / "file" / "state"))
    assert findings(ffd)["state"] == "fail"


def test_doctor_checks_what_the_settings_name(ffd: Ffd, home: Path) -> None:
    (home / "ffd.toml").write_text(f"""
        [daemon]
        state_dir = "{home}/elsewhere"
        listen = ["unix:{home}/{"x" * 120}"]
        store = "postgres"
        [postgres]
        dsn_file = "{home}/none"
        """)
    result = ffd("doctor", "--config", str(home / "ffd.toml"))
    assert result.exit_code == 1
    assert f"{home}/elsewhere is writable" in result.stdout
    found = findings(ffd, "--config", str(home / "ffd.toml"))
    assert (found["socket"], found["database"], found["daemon"]) == ("fail", "fail", "ok")


def test_doctor_finds_files_that_are_missing_or_open_to_others(ffd: Ffd, home: Path) -> None:
    names = {"tls_cert": 0o644, "tls_key": 0o644, "tokens_file": 0o644, "token_keys_file": 0o600}
    for name, mode in names.items():
        (home / name).touch(mode)
        (home / name).chmod(mode)
    named = "\n".join(f'{name} = "{home}/{name}"' for name in (*names, "logs_dir"))
    (home / "ffd.toml").write_text(f'[daemon]\nstate_dir = "{home}/state"\n{named}')
    found = findings(ffd, "--config", str(home / "ffd.toml"))
    assert (found["tls-key"], found["tokens-file"], found["logs-dir"]) == ("warn", "fail", "fail")
    assert not {"tls-cert", "tls-ca", "token-keys-file"} & set(found)


def test_a_standby_does_not_count_work(ffd: Ffd, network: Network) -> None:
    network.daemon = DaemonPage(version="0.1.0", role="standby", epoch=3, leader_address="unix:/a", store="postgres")
    lines = ffd("daemon", "status", "--address", "unix:/b").stdout.splitlines()
    assert [line.split(":")[0] for line in lines] == ["Daemon", "Role", "Leader", "Store"]
    assert lines[-1].split() == ["Store:", "postgres"]


def test_doctor_counts_gpus_and_survives_a_broken_tool(ffd: Ffd, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tool = home / "work" / "nvidia-smi"
    monkeypatch.setenv("PATH", f"{tool.parent}:{os.environ['PATH']}")
    for script, verdict in (("echo GPU 0; echo GPU 1", "ok"), ("exit 9", "warn")):
        tool.write_text(f"#!/bin/sh\n{script}\n")
        tool.chmod(0o755)
        assert findings(ffd)["gpus"] == verdict
    tool.write_text("#!/bin/sh\necho GPU 0; echo GPU 1\n")
    assert "2 GPUs\n" in ffd("doctor").stdout
    tool.write_text("#!/bin/sh\necho GPU 0; echo GPU 1; echo '  MIG 1g.10gb Device 0'\n")
    assert "2 GPUs, 1 MIG slices" in ffd("doctor").stdout


def test_version(ffd: Ffd) -> None:
    assert ffd("version").stdout == f"ffd {__version__} (storage format 3)\n"
    assert json.loads(ffd("version", "-o", "json").stdout)["version"] == __version__


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_scripts_call_ffd(ffd: Ffd, shell: str) -> None:
    script = ffd("completion", shell).stdout
    assert "_FFD_COMPLETE" in script and "ffd" in script
    if shell == "bash":
        assert subprocess.run(["bash", "-n"], input=script, text=True, check=False).returncode == 0


def test_completion_offers_verbs(ffd: Ffd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("_FFD_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", "ffd su")
    monkeypatch.setenv("COMP_CWORD", "1")
    assert ffd().stdout.split() == ["plain,submit", "plain,suspend"]


# ------------------------------------------------------------------------------------------------ settings of daemons


def test_flags_win_over_the_file(home: Path) -> None:
    (home / "d.toml").write_text('[daemon]\nstate_dir = "/from/file"\nstore = "memory"\nruntime = "virtual"\n')
    made = settings_of(Session(), str(home / "d.toml"), {"store": "sqlite"})
    assert (made.daemon.store, made.daemon.runtime, made.daemon.state_dir) == ("sqlite", "virtual", "/from/file")
    assert made.daemon.listen == ("unix:/from/file/ffd.sock",)


def test_nothing_is_left_to_guess(home: Path) -> None:
    made = settings_of(Session(), None, {})
    assert made.daemon.state_dir == f"{home}/state/ffd"
    assert made.daemon.listen == (f"unix:{home}/runtime/ffd/ffd.sock",)


def test_a_named_state_has_its_own_socket_and_clients_find_it(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FFD_STATE", f"{home}/s")
    assert settings_of(Session(), None, {}).daemon.listen == (f"unix:{home}/s/ffd.sock",)
    assert Session().config.address.text == f"unix:{home}/s/ffd.sock"


def test_given_addresses_are_all_there_is(home: Path) -> None:
    made = settings_of(Session(), None, {"state_dir": "/s", "listen": ("grpc://localhost:1",)})
    assert made.daemon.listen == ("grpc://localhost:1",)


def test_a_file_that_cannot_be_read_is_refused(home: Path) -> None:
    with pytest.raises(Refusal, match="No such file"):
        settings_of(Session(), str(home / "none.toml"), {})


def test_a_token_for_somebody(ffd: Ffd, tmp_path: Path) -> None:
    config, tokens = tmp_path / "ffd.toml", tmp_path / "tokens.toml"
    config.write_text(f'[daemon]\ntokens_file = "{tokens}"\n')
    made = ffd("daemon", "token", "ci", "--project", "research/llm", "--config", str(config))
    assert (made.exit_code, made.stderr) == (0, "")
    auth = TokenAuth(tokens)
    assert asyncio.run(auth.authenticate(made.stdout.strip(), "remote")).projects == ("research/llm",)
    assert "daemon.tokens_file" in ffd("daemon", "token", "ann", "--admin").stderr
