"""Restart real processes from the command line and from Python."""

from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.restart_scenario import check_restarts, write_project
from support.forked_cli import run_ffd
from support.waiting import eventually

import ffd
from ffd.errors import Refusal

pytestmark = pytest.mark.slow


@pytest.fixture
def daemon(tmp_path_factory):
    started = RealDaemon(tmp_path_factory.mktemp("s"), "--pretend", "2x1:H100")
    anyio.run(started.start)
    yield started
    for command in ("cancel", "wait"):
        run_ffd("--address", started.address, command, "llm")
    started.stop()
    checked = run_ffd("fsck", "--state", started.state)
    assert checked.returncode == 0, checked


@pytest.mark.safety
def test_pipeline_is_changed_while_it_trains(daemon, tmp_path):
    def crash():
        daemon.kill()
        anyio.run(daemon.start)

    check_restarts(partial(run_ffd, "--address", daemon.address), tmp_path / "llm", crash, resources={"gpus": 1})


@pytest.mark.full
def test_python_client_sends_new_code_and_keeps_the_params(daemon, tmp_path):
    file = write_project(tmp_path / "llm")
    run = ffd.connect(daemon.address).submit(file, lr=1, size=1)
    eventually(lambda: "training 1.0" in run.logs())
    with pytest.raises(Refusal, match="require `source`"):
        run["train"].restart(params={"lr": 2})
    (tmp_path / "edited").mkdir()
    with pytest.raises(Refusal, match="secret misspelled/TOKEN does not exist"):
        run["train"].restart(write_project(tmp_path / "edited" / "llm", secrets={"TOKEN": "misspelled"}))
    file.with_name("version").write_text("v2")
    [directory] = run["train"].restart(file, pause=True)
    assert Path(directory, "history").read_text() == "v1:1\n"
    run.resume()
    eventually(lambda: "training 2.0" in run.logs())
    run["train"].restart(file, params={"lr": 0})
    assert run.wait(60, check=True)["train"].outputs == {"history": "v1:1 v2:1"}
