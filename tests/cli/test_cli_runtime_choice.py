"""Test how commands choose the runtime, the state directory and the socket for Slurm."""

import os
import subprocess
from pathlib import Path

import pytest

from ffd.cli.lifecycle import embedded, runtime_choice
from ffd.cli.session import Session
from ffd.errors import Refusal, Unavailable
from ffd.host import cleaned_dirs
from ffd.plugins.store import statedir
from ffd.portable import contexts


@pytest.fixture
def network_home(home, monkeypatch):
    """Put the default state directory on NFS, and return the directory that stands for /var/tmp."""
    (home / "var").mkdir(mode=0o755)
    monkeypatch.setattr(statedir, "mounts", lambda: f"a / ext4 rw\nb {home}/state nfs4 rw\n")
    monkeypatch.setattr(runtime_choice, "LOCAL_PARENTS", (str(home / "var"),))
    return home / "var"


def prepared(**flags):
    session = Session()
    session.flags.update(flags)
    runtime_choice.prepare_for_slurm(session)
    return session.config


def remember_slurm():
    state_dir = Path(contexts.default_state_dir())
    state_dir.mkdir(exist_ok=True)
    (state_dir / "slurm.json").write_text("{}")
    return str(state_dir)


def test_a_network_home_gets_a_private_local_state_directory_that_later_commands_find(network_home, capsys):
    config = prepared()
    (created,) = network_home.iterdir()
    assert (config.state.text, config.address.text) == (str(created), f"unix:{created}/ffd.sock")
    assert created.stat().st_mode & 0o777 == 0o700
    assert contexts.resolve({}).state.text == prepared().state.text == str(created)
    assert capsys.readouterr().err.count(f"ffd keeps its state in {created}") == 1


@pytest.mark.parametrize("change", ["deleted", "shared", "link", "foreign"])
def test_a_state_directory_that_is_no_longer_private_is_not_used(network_home, home, monkeypatch, change):
    first = Path(prepared().state.text)
    if change == "shared":
        first.chmod(0o777)
    elif change == "foreign":
        uid = os.getuid()
        monkeypatch.setattr(os, "getuid", lambda: uid + 1)
    else:
        moved = first.rename(home / "moved")
        if change == "link":
            first.symlink_to(moved)
    assert contexts.default_state_dir() == f"{home}/state/ffd"
    assert prepared().state.text != str(first)


@pytest.mark.safety
@pytest.mark.parametrize(
    ("vendor", "site", "reason"),
    [
        ("q VAR 1777 root root 30d", None, "unused for 30d"),
        ("D VAR 1777 root root -", None, "at every boot"),
        ("#q VAR 1777 root root 30d\nq /other 1777 root root 1d", None, ""),
        ("q VAR 1777 root root 30d", "q VAR 1777 root root -", ""),
        ("q VAR 1777 root root 30d\nx VAR/ffd-*", None, ""),
    ],
)
def test_a_parent_that_is_cleaned_up_needs_consent(network_home, home, monkeypatch, vendor, site, reason):
    monkeypatch.setattr(cleaned_dirs, "RULE_DIRS", (home / "vendor", home / "site"))
    for directory, rules in zip(cleaned_dirs.RULE_DIRS, (vendor, site), strict=True):
        if rules is not None:
            directory.mkdir()
            (directory / "tmp.conf").write_text(rules.replace("VAR", str(network_home)))
    if reason:
        with pytest.raises(Refusal, match=reason) as refused:
            prepared()
        assert not list(network_home.iterdir())
        subprocess.run(["sh", "-c", refused.value.hint.partition("run once: ")[2]], check=True)
    assert Path(prepared().state.text).parent == network_home


def test_a_parent_in_memory_is_refused(network_home, home, monkeypatch):
    monkeypatch.setattr(statedir, "mounts", lambda: f"a / tmpfs rw\nb {home}/state nfs4 rw\n")
    with pytest.raises(Refusal, match="is in memory"):
        prepared()


def test_a_chosen_state_directory_is_kept(network_home, home):
    assert prepared(state=f"{home}/state/mine").state.text == f"{home}/state/mine"
    assert not list(network_home.iterdir())


def test_a_parent_in_which_others_can_rename_is_not_used(network_home, home):
    network_home.chmod(0o777)
    assert prepared().state.text == f"{home}/state/ffd"


def test_the_socket_of_a_slurm_daemon_is_in_its_state_directory(home):
    assert contexts.resolve({}).address.text == f"unix:{home}/runtime/ffd/ffd.sock"
    assert prepared().address.text == f"unix:{home}/state/ffd/ffd.sock"
    remember_slurm()
    assert contexts.resolve({}).address.text == f"unix:{home}/state/ffd/ffd.sock"


@pytest.mark.parametrize(
    ("was_slurm", "flag", "pretend", "expected"),
    [
        (False, "", "", "local"),
        (False, "slurm", "", "slurm"),
        (True, "", "", "slurm"),
        (True, "local", "", "local"),
        (True, "", "2x8:H100", "local"),
    ],
)
def test_the_runtime_of_a_temporary_daemon(home, was_slurm, flag, pretend, expected):
    state_dir = remember_slurm() if was_slurm else contexts.default_state_dir()
    assert runtime_choice.temporary_runtime(state_dir, flag, pretend) == expected


@pytest.mark.parametrize(("text", "expected"), [('[daemon]\nruntime = "slurm"', "slurm"), ("not TOML", "local")])
def test_a_settings_file_that_selects_slurm_keeps_tasks_off_the_login_node(home, monkeypatch, text, expected):
    (home / "ffd.toml").write_text(text)
    monkeypatch.setenv("FFD_CONFIG", str(home / "ffd.toml"))
    assert runtime_choice.temporary_runtime(contexts.default_state_dir(), "", "") == expected


def test_the_suggested_daemon_keeps_the_runtime(home):
    remember_slurm()
    assert embedded.daemon_start_command(contexts.resolve({})) == "ffd daemon start --runtime slurm"
    assert embedded.daemon_start_command(contexts.resolve({"state": "a b"})) == "ffd daemon start --state 'a b'"


def test_another_login_node_names_the_host_that_has_the_runs(network_home, monkeypatch, capsys):
    first, host = prepared(), os.uname().nodename
    assert runtime_choice.other_hosts_hint(first) == ""
    monkeypatch.setattr(contexts, "host_link", lambda default: f"{default}/on-login2")
    for request in (Session().call, Session().read):
        with pytest.raises(Unavailable) as raised:
            request(lambda client: client.status())
        assert raised.value.hint == f"you have runs on {host}; to reach them, run `ssh {host}`"
    capsys.readouterr()
    assert runtime_choice.other_hosts_hint(prepared(state=str(network_home))) == ""
    prepared()
    assert capsys.readouterr().err.startswith(f"warning: you have runs on {host}")


@pytest.mark.parametrize("kind", ["wekafs", "panfs", "dvs"])
def test_a_parallel_file_system_gets_no_new_database_but_keeps_an_existing_one(network_home, home, monkeypatch, kind):
    monkeypatch.setattr(statedir, "mounts", lambda: f"a / ext4 rw\nb {home}/state {kind} rw\n")
    database = home / "state/ffd/ffd.db"
    database.parent.mkdir(parents=True)
    database.touch()
    assert prepared().state.text == str(database.parent)
    statedir.refuse_network(database.parent, statedir.mounts())
    database.unlink()
    assert Path(prepared().state.text).parent == network_home
