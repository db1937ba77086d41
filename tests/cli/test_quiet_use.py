"""Test that a warning appears only if the user should do something else."""

import os
import re
import shlex
import subprocess
import sys

import pytest
from support.cli.workstation import workstation
from support.curves import event_writer
from support.doc_pages import ROOT
from support.gpus.stand_in_runtime import built, gpus

__all__ = ["built", "gpus"]  # fixtures

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

READ = ("--", "sh", "-c", 'cat "$FFD_AFTER_DIR/m.pt"')
SWEEP = ("--sweep", "v=1,2", "--regex", "v=(?P<l>.)", "--minimize", "l", "--", "sh", "-c", "echo v={v} | tee m.pt")


@pytest.mark.full
def test_a_reader_is_warned_only_if_another_run_used_the_directory_in_between(home):
    with workstation(home) as machine:
        ffd = machine.ffd
        ffd("daemon", "start")
        ffd("run", "--name", "before", "--", "true")
        ffd("run", "--name", "a", "--", "sh", "-c", "echo A > m.pt")
        ffd("run", "--name", "copy", "--code", ".", "--", "true")
        for _ in range(2):
            assert "warning" not in ffd("run", "--name", "e", "--after", "a", *READ).stderr

        # The other run may also overtake a reader that is queued already.
        ffd("run", "--name", "gate", "--code", ".", "--", "false", code=1)
        ffd("submit", "--name", "queued", "--after", "gate,a", *READ)
        assert "warning" not in ffd("run", "--name", "b", "--after", "a", "--", "sh", "-c", "echo B > m.pt").stderr
        ffd("set", "queued", "after=a")
        ffd("wait", "queued")
        assert "b.1 has worked in the directory of a.1" in " ".join(ffd("describe", "queued").stdout.split())
        assert "b.1 has worked in the directory of a.1" in ffd("run", "--name", "e", "--after", "a", *READ).stderr
        assert machine.json("get", "e")["doubts"] == []


@pytest.mark.full
def test_only_a_job_that_cannot_reach_the_files_of_a_sweep_is_told_how(home):
    with workstation(home) as machine:
        ffd = machine.ffd
        said = ffd("submit", "--name", "s", *SWEEP).stderr
        assert "continues" not in said and "trial 0" not in said
        ffd("wait", "s")
        ffd("daemon", "start")
        (machine.work / "e.yaml").write_text("after: [s.1]\ntasks: {t: {run: 'cat \"${{ run.after_dir }}/m.pt\"'}}")
        assert "warning" not in ffd("run", "e.yaml").stderr
        for right in (READ, SWEEP):
            assert "warning" not in ffd("run", "--after", "s", *right).stderr
        for wrong in ("m.pt", "$FFD_AFTER_DIR/m.pt"):
            assert '"$FFD_AFTER_DIR/FILE"' in ffd("run", "--after", "s", "--", "cat", wrong, code=1).stderr


def test_a_mistyped_budget_is_explained(home):
    with workstation(home) as machine:
        ffd = machine.ffd
        ffd("daemon", "start")
        result = ffd("quota", "set", "t", "gpu-hours/month=20.000")
        assert (result.stdout, result.stderr) == ("t set\n", "gpu-hours/month is now 20\n")
        for amount in ("20,000", "20k"):
            assert "write 20000" in ffd("quota", "set", "t", f"gpu-hours/month={amount}", code=2).stderr
        for name in ("budget", "gpu-hour/month"):
            assert "gpu-hours/month" in ffd("quota", "set", "t", f"{name}=100", code=2).stderr


@pytest.mark.parametrize("page", ["README.md", pytest.param("docs/how-to/one-line.md", marks=pytest.mark.full)])
def test_the_commands_without_documented_output_print_no_warning(home, gpus, page):
    """Run those that fit any workstation. `test_docs.py` covers the commands whose output is shown."""
    commands = re.findall(r"^ffd (run .*-- .*)", (ROOT / page).read_text(), re.MULTILINE)
    commands = [command for command in commands if not re.search("--(runtime|print|cpus) ", command)]
    assert len(commands) >= 2
    events = [event_writer.start() + event_writer.scalar("val_loss", 1, loss) for loss in (0.5, 0.25)]
    program = f"""import os, sys
os.makedirs("runs", exist_ok=True)
open("runs/events.out.tfevents.1", "wb").write({events}["1e-4" in sys.argv])
"""
    with workstation(home) as machine:
        machine.env["PATH"] = f"{os.path.dirname(sys.executable)}:{machine.env['PATH']}"
        machine.env["HF_TOKEN"] = "the key of this user"
        (machine.work / "train.py").write_text(program)
        subprocess.run(["git", "init", "--quiet", machine.work], check=True)
        (machine.work / ".gitignore").write_text("runs/")
        (machine.work / "corpus").mkdir()
        (machine.work / "checkpoints").mkdir()
        machine.ffd("secret", "set", "env/HF_TOKEN", input="a long enough value")
        said = "".join(machine.ffd(*shlex.split(command, comments=True)).stderr for command in commands)
    assert [line for line in said.splitlines() if "warning" in line] == []
