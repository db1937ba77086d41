"""Restarts and hangs of services on the local runtime (see `service_scenario`)."""

import json
import os
import signal
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.incident_scenario import Site
from support.e2e.service_scenario import CRASH, Gang, Scenario
from support.forked_cli import run_ffd

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.timeout(600)]


@pytest.fixture
def scenario(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scenario]:
    directory = tmp_path_factory.mktemp("s")
    monkeypatch.chdir(directory)
    (directory / "secrets/hub").mkdir(parents=True, mode=0o700)
    (directory / "secrets/hub/key").touch(mode=0o600)
    (directory / "secrets/hub/key").write_text("s3cr3t-value")
    (directory / "ffd.toml").write_text(f'[local]\nsecrets_dir = "{directory}/secrets"\n')
    daemon = RealDaemon(directory / "d", "--pretend", "2x1:H100", "--config", str(directory / "ffd.toml"))
    anyio.run(daemon.start)
    try:
        run = partial(run_ffd, "--address", daemon.address)
        site = Site(run, daemon.kill, directory, str(directory), {}, sys.executable)
        yield Scenario(site, daemon.kill, partial(anyio.run, daemon.start), "127.0.0.1")
    finally:
        daemon.stop()


@pytest.mark.full
def test_every_restart_is_reported_after_success(scenario: Scenario) -> None:
    scenario.check_restarts()


@pytest.mark.full
def test_the_cause_of_a_trainer_mentions_the_crash_of_its_server(scenario: Scenario) -> None:
    scenario.check_blame()


@pytest.mark.full
def test_a_restart_shows_in_the_list_of_runs_and_in_a_diff(scenario: Scenario) -> None:
    scenario.check_diff()


@pytest.mark.full
def test_a_server_that_quits_with_its_job_has_not_restarted(scenario: Scenario) -> None:
    """The trainer outlasts the server's exit, but not its backoff. The third backoff lasts two seconds."""
    server = "echo >> starts; [ $(wc -l < starts) -ge 3 ] || exit 0; until [ -e quit ]; do sleep 0.02; done"
    trainer = "until [ $(cat starts | wc -l) -ge 3 ]; do sleep 0.02; done; touch quit; sleep 0.2"
    roles = {"trainer": {"run": trainer}, "server": {"service": True, "restart": 9, "run": server}}
    Path("quits.json").write_text(json.dumps({"tasks": {"rl": {"roles": roles}}}))
    result = scenario.site.run("run", "quits.json")
    assert result.returncode == 0 and "server restarted 2 times" in " ".join(result.stderr.split()), result.stderr
    assert "restarted 3 times" not in scenario.site.ffd("describe", "quits")


@pytest.mark.full
def test_a_hung_server_without_a_restart_is_the_cause(scenario: Scenario) -> None:
    scenario.check_lost()


@pytest.mark.safety
def test_a_warning_has_no_secret(scenario: Scenario) -> None:
    scenario.check_secret("hub/key", f"{CRASH}***")


@pytest.mark.full
def test_a_server_is_not_ended_while_its_trainer_saves(scenario: Scenario) -> None:
    gang = Gang(scenario.site, "saving", scenario.host, "saving", restart=1, checkpoint={"grace": "5m"})
    scenario.site.ffd("cancel", gang.name)
    gang.wait_for("saving")
    gang.order("hang")
    time.sleep(12)  # three times `lost_after`
    gang.order("finish")
    gang.end()
    assert gang.count("starts") == 1 and "lost_after" not in gang.log() and not gang.item().get("warning")


@pytest.mark.full
def test_a_paused_replica_keeps_its_server(scenario: Scenario) -> None:
    gang = Gang(scenario.site, "paused", scenario.host, "patient", restart=1)
    group = os.getpgid(int((gang.orders / "1.starts").read_text()))  # includes the task wrapper
    assert group != os.getpgrp()
    os.killpg(group, signal.SIGSTOP)
    try:
        time.sleep(8)  # twice `lost_after`
    finally:
        os.killpg(group, signal.SIGCONT)
    gang.wait_for("answers", gang.count("answers") + 3)
    gang.order("finish")
    gang.end()
    assert gang.count("starts") == 1 and not gang.item().get("warning")
