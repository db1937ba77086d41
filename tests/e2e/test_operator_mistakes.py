"""Test that restored backups, store switches and configuration errors never corrupt results or leak the password."""

from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.operator_commands import command, configure, echo
from support.servers.lifecycle import free_ports
from support.waiting import eventually

import ffd
from ffd.testing.postgres import new_database, server

pytestmark = [pytest.mark.slow, pytest.mark.safety]
SECRET = "postgres://ffd:Zebra@127.0.0.1:1/ffd"


@pytest.mark.full
@pytest.mark.postgres
def test_loss_accepted_by_a_standby_applies_to_the_next_leader(tmp_path: Path) -> None:
    """Restore a backup that was taken while the lease was held, so that the first daemon starts as a standby."""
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


@pytest.mark.postgres
def test_switch_to_an_outdated_store_is_rejected_until_the_state_is_copied(tmp_path: Path) -> None:
    dsn = new_database("switched")
    echo(configure(tmp_path, "sqlite", dsn), "first")
    for old, new in (("sqlite", "postgres"), ("postgres", "sqlite")):
        daemon = configure(tmp_path, new, dsn)
        code, output = command(tmp_path, "daemon", "run")
        assert code == 2 and f"`ffd store copy {old} {new}`" in output
        assert command(tmp_path, "store", "copy", old, new)[0] == 0
        assert echo(daemon, new) == new


@pytest.mark.full
@pytest.mark.postgres
def test_accept_loss_discards_the_previous_store(tmp_path: Path) -> None:
    dsn = new_database("discarded")
    for _ in range(3):
        echo(configure(tmp_path, "sqlite", dsn), "old")
    daemon = configure(tmp_path, "postgres", dsn)
    assert echo(RealDaemon(daemon.state, *daemon.args, "--accept-loss"), "new") == "new"
    assert echo(daemon, "next") == "next"


@pytest.mark.full
def test_accept_loss_discards_a_damaged_high_water_mark_of_the_other_store(tmp_path: Path) -> None:
    daemon = configure(tmp_path, "sqlite", "")
    daemon.state.mkdir()
    (daemon.state / "high-water-postgres").write_text("damaged")
    assert echo(RealDaemon(daemon.state, *daemon.args, "--accept-loss"), "new") == "new"
    assert echo(daemon, "next") == "next"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("args", [("doctor",), ("daemon", "run")])
@pytest.mark.parametrize("text", ['daemon.store = "{}"', 'daemon.store = "postgres"\npostgres.dsn_file = "{}"'])
def test_dsn_in_the_wrong_setting_is_not_printed(tmp_path: Path, args: tuple[str, ...], text: str) -> None:
    (tmp_path / "ffd.toml").write_text(text.format(SECRET))
    code, output = command(tmp_path, *args)
    assert code and "postgres.dsn" in output and "Zebra" not in output


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("text", "finding"),
    [(f'postgres.dsn = "{SECRET}"', "the daemon uses SQLite"), ('daemon.store = "postgres"', "allow_shared_store")],
)
def test_doctor_reports_inconsistent_store_settings(tmp_path: Path, text: str, finding: str) -> None:
    (tmp_path / "ffd.toml").write_text(text)
    assert finding in command(tmp_path, "doctor")[1]


def test_doctor_reports_a_failing_sink(tmp_path: Path) -> None:
    sink = f'{{name = "hook", kind = "webhook", url = "http://127.0.0.1:{free_ports(1)[0]}/"}}'
    (tmp_path / "ffd.toml").write_text(f"export.sinks = [{sink}]")
    daemon = RealDaemon(tmp_path / "state", "--config", str(tmp_path / "ffd.toml"))
    anyio.run(daemon.start)
    try:
        ffd.connect(daemon.address).submit({"name": "job", "tasks": {"t": {"run": "true"}}}).wait(check=True)
        eventually(lambda: "hook is failing: " in command(tmp_path, "doctor", "--address", daemon.address)[1])
    finally:
        daemon.stop()
