"""Restores, switches of the store and slips in the settings: none gives a wrong result or shows the password."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import anyio
import pytest
from harness import RealDaemon

import ffd
from ffd.testing.postgres import NO_POSTGRES, new_database, programs, server

needs_postgres = pytest.mark.skipif(programs() is None, reason=NO_POSTGRES)
SECRET = "postgres://ffd:Zebra@127.0.0.1:1/ffd"


def command(folder: Path, *words: str) -> tuple[int, str]:
    env = {**os.environ, "FFD_STATE": str(folder / "state"), "FFD_CONFIG": str(folder / "ffd.toml")}
    argv = [sys.executable, "-m", "ffd.cli.main", *words]
    done = subprocess.run(argv, env=env, capture_output=True, text=True, timeout=120)
    return done.returncode, done.stdout + done.stderr


def configure(folder: Path, store: str, dsn: str) -> RealDaemon:
    text = f'daemon.store = "{store}"\ndaemon.lease_ttl_ms = "1m"\npostgres.dsn = "{dsn}"\n'
    (folder / "ffd.toml").write_text(text + "local.allow_shared_store = true\n")
    return RealDaemon(folder / "state", "--config", str(folder / "ffd.toml"))


def echo(daemon: RealDaemon, word: str) -> str:
    """Start the daemon for one workflow, whose output should be the word."""
    anyio.run(daemon.start)
    task = {"run": f'echo word={word} > "$FFD_OUTPUT"', "outputs": {"word": "string"}}
    run = ffd.connect(daemon.address).submit({"name": "job", "tasks": {"t": task}})
    run.wait(check=True)
    found = run["t"].outputs["word"]
    assert daemon.stop() == 0
    return found


@needs_postgres
def test_a_loss_accepted_by_a_standby_counts_for_the_next_leader(tmp_path: Path) -> None:
    """The backup was made while a daemon led, so the first daemon on it waits for that lease."""
    daemon = configure(tmp_path, "postgres", new_database("dumped"))
    echo(daemon, "kept")
    anyio.run(server().perform, "CREATE DATABASE restored TEMPLATE dumped")
    echo(daemon, "lost")
    daemon = configure(tmp_path, "postgres", server().dsn("restored"))
    anyio.run(server().perform, "UPDATE ffd.lease SET held = true", "restored")
    accepting = RealDaemon(daemon.state, *daemon.args, "--accept-loss")
    anyio.run(accepting.stand_by)
    accepting.stop()
    anyio.run(server().perform, "UPDATE ffd.lease SET held = false", "restored")
    assert echo(daemon, "new") == "new"
    assert not (daemon.state / "accepted-loss").exists()


@needs_postgres
def test_a_store_that_is_behind_the_last_one_is_refused_until_copied(tmp_path: Path) -> None:
    dsn = new_database("switched")
    echo(configure(tmp_path, "sqlite", dsn), "first")
    for old, new in (("sqlite", "postgres"), ("postgres", "sqlite")):
        daemon = configure(tmp_path, new, dsn)
        code, said = command(tmp_path, "daemon", "run")
        assert code == 2 and f"`ffd store copy {old} {new}`" in said
        assert command(tmp_path, "store", "copy", old, new)[0] == 0
        assert echo(daemon, new) == new


@needs_postgres
def test_the_last_store_can_be_given_up(tmp_path: Path) -> None:
    dsn = new_database("given_up")
    for _ in range(3):
        echo(configure(tmp_path, "sqlite", dsn), "old")
    daemon = configure(tmp_path, "postgres", dsn)
    assert echo(RealDaemon(daemon.state, *daemon.args, "--accept-loss"), "new") == "new"
    assert echo(daemon, "next") == "next"


def test_a_damaged_mark_of_the_other_store_can_be_given_up(tmp_path: Path) -> None:
    daemon = configure(tmp_path, "sqlite", "")
    daemon.state.mkdir()
    (daemon.state / "high-water-postgres").write_text("damaged")
    assert echo(RealDaemon(daemon.state, *daemon.args, "--accept-loss"), "new") == "new"
    assert echo(daemon, "next") == "next"


@pytest.mark.parametrize("words", [("doctor",), ("daemon", "run")])
@pytest.mark.parametrize("text", ['daemon.store = "{}"', 'daemon.store = "postgres"\npostgres.dsn_file = "{}"'])
def test_a_dsn_in_the_wrong_place_is_not_printed(tmp_path: Path, words: tuple[str, ...], text: str) -> None:
    (tmp_path / "ffd.toml").write_text(text.format(SECRET))
    code, said = command(tmp_path, *words)
    assert code and "postgres.dsn" in said and "Zebra" not in said


@pytest.mark.parametrize(
    ("text", "finding"),
    [(f'postgres.dsn = "{SECRET}"', "the daemon uses SQLite"), ('daemon.store = "postgres"', "allow_shared_store")],
)
def test_doctor_finds_a_store_that_does_not_fit(tmp_path: Path, text: str, finding: str) -> None:
    (tmp_path / "ffd.toml").write_text(text)
    assert finding in command(tmp_path, "doctor")[1]
