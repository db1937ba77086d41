"""Real one-line jobs that write their curves to a numbered TensorBoard directory."""

import os
import sys

from support.curves import event_writer
from support.forked_cli import run_ffd


def run_jobs(address, directory):
    """Run `search.1`, whose best trial is 1 and whose trial 3 fails, and then `fit.1` and `fit.2`."""
    env = {**os.environ, "XDG_CONFIG_HOME": str(directory)}
    for options, loss, code in [
        ("--name search --sweep v=0.5,0.25,0.75,bad --minimize train/loss_min", "{v}", 1),
        ("--name fit --code .", "1", 0),
        ("--name fit --code .", "2", 0),
    ]:
        (directory / "README").touch()
        command = [sys.executable, event_writer.__file__, "runs/PPO_1", "train/loss:1:9", f"train/loss:2:{loss}"]
        flags = ["--address", address, "--tensorboard", "runs", *options.split()]
        result = run_ffd("run", *flags, "--", *command, cwd=directory, env=env)
        assert result.returncode == code, result.stderr
