"""A real program that diverges is reported by every command."""

import os
from pathlib import Path

import pytest
from support.forked_cli import run_ffd

pytestmark = [pytest.mark.full, pytest.mark.process]

REGEX = r"step (?P<step>\d+) loss (?P<loss>\S+) norm (?P<grad_norm>\S+)"
# Like the Hugging Face Trainer, it logs a NaN loss as 0.
PROGRAM = """
for step in 5 10 15 20 25 30 35 40; do
    if [ $1 = high ]; then echo step $step loss 0 norm nan; else echo step $step loss 2 norm 1; fi
done
"""
WARNING = "grad_norm has been NaN since step 5"


def test_a_diverged_best_trial_has_a_warning_everywhere(tmp_path: Path) -> None:
    project = tmp_path / "project"
    project.mkdir()
    (project / "train.sh").write_text(PROGRAM)

    def ffd(*arguments: str) -> str:
        env = os.environ | {"FFD_STATE": str(tmp_path / "state")}
        done = run_ffd(*arguments, env=env, cwd=project, merges_stderr=True)
        assert done.returncode == 0, done.stdout
        return done.stdout

    shown = ffd("run", "--sweep", "lr=low,high", "--regex", REGEX, "--minimize", "loss", "--", "sh", "train.sh", "{lr}")
    assert shown.count(f"has a warning: {WARNING}") == 1
    assert f"best trial: 1 (lr=high)\nwarning: trial 1: {WARNING}" in shown
    for command in ("ls", "why 1", "why 1/main[1]", "describe 1/main", "items 1 --sort loss"):
        assert WARNING in ffd(*command.split()), command
    assert WARNING not in ffd("why", "1/main[0]")
