"""Restarts and hangs of services on the local runtime (see `service_scenario`)."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.incident_scenario import Site
from support.e2e.service_scenario import Scenario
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


def test_the_cause_of_a_trainer_mentions_the_crash_of_its_server(scenario: Scenario) -> None:
    scenario.check_blame()


def test_a_hung_server_without_a_restart_is_the_cause(scenario: Scenario) -> None:
    scenario.check_lost()
