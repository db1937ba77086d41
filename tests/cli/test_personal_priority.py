"""Move a job up the queue of a personal daemon, whose running task would lose its results."""

import os
import sys

import pytest
from support.cli.workstation import workstation
from support.waiting import eventually

from ffd.cli.daemon_settings import settings_of
from ffd.cli.lifecycle.embedded import own_settings
from ffd.cli.session import Session

pytestmark = [pytest.mark.process, pytest.mark.safety, pytest.mark.skipif(sys.platform != "linux", reason="uses /proc")]

SMI = "#!/bin/sh\necho NVIDIA H100, 81920, 0, 0:0:0.0, Disabled, GPU-0\n"
TRAIN = 'echo start >>"$HOME/starts"; until test -e "$HOME/go"; do sleep 0.1; done'


def test_only_daemons_without_a_file_or_simulated_nodes_spare_tasks(home):
    (home / "ffd.toml").write_text("")
    assert settings_of(Session(), None, {}).scheduling.preempt == "checkpointed"
    for config, flags in (
        (str(home / "ffd.toml"), {}),
        (None, {"pretend": "1x8:H100"}),
        (None, {"runtime": "virtual"}),
    ):
        assert settings_of(Session(), config, flags).scheduling.preempt == "own"
    temporary = str(home / "state"), "unix:/ffd.sock", "local", False
    assert own_settings(*temporary).scheduling.preempt == "checkpointed"
    assert own_settings(*temporary, pretend="1x8:H100").scheduling.preempt == "own"


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_priority_stops_only_a_task_with_a_checkpoint_and_says_so(home, has_checkpoint):
    (home / "nvidia-smi").write_text(SMI)
    (home / "nvidia-smi").chmod(0o755)
    with workstation(home) as machine:
        machine.env["PATH"] = f"{home}:{os.environ['PATH']}"
        machine.env.pop("CUDA_VISIBLE_DEVICES", None)
        machine.ffd("daemon", "start")
        checkpoint = ("--checkpoint", "out") if has_checkpoint else ()
        machine.ffd("submit", "--name", "train", "--gpus", "1", *checkpoint, "--", "sh", "-c", TRAIN)
        eventually((home / "starts").exists)
        machine.ffd("submit", "--name", "next", "--gpus", "1", "--", "true")
        said = machine.ffd("set", "next", "priority=501").stderr
        assert ("warning: preempted train.1/main to make room for next.1" in said) == has_checkpoint
        if has_checkpoint:
            machine.ffd("wait", "next")
        (home / "go").touch()
        machine.ffd("wait", "train", "next")
        assert (home / "starts").read_text().count("start") == 1 + has_checkpoint
        why = machine.ffd("why", "train").stdout
        assert ("attempt 1 of train.1/main was stopped to make room for next.1" in why) == has_checkpoint
        machine.ffd("daemon", "stop")
