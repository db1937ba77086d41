"""Use one workstation as a job queue: write sweep values, complete the names of runs, and see which GPU a job has."""

import os
import re
import sys

import pytest
from support.cli.workstation import workstation
from support.forked_cli import run_ffd
from support.waiting import eventually

from ffd.cli.running.one_line.options import Job
from ffd.cli.running.one_line.pitfalls import input_warnings
from ffd.core.model import Node
from ffd.core.state.gpu_numbers import numbers_of

needs_processes = pytest.mark.skipif(sys.platform != "linux", reason="uses /proc")


@pytest.mark.parametrize(
    ("value", "is_noted"),
    [("", True), ("64 64", True), ("1e-3 -.5", True), ("--lr 1", True), ("--amp", False), ("2 red cats", False)],
)
def test_a_sweep_value_that_is_no_single_argument_gets_a_note(value, is_noted):
    def notes(*command):
        job = Job(command, {}, {"a": ["1", value]}, {}, {}, objective="", is_maximized=False)
        return [line for line in input_warnings(job) if "bash -eo pipefail -c 'COMMAND {a}'" in line]

    assert len(notes("python", "t.py", "{a}")) == is_noted
    assert not notes("python", "t.py", "--tag={a}")
    assert not notes("sh", "-c", "python t.py {a}")


def completions(machine, line):
    words = {"_FFD_COMPLETE": "bash_complete", "COMP_WORDS": line, "COMP_CWORD": str(line.count(" "))}
    result = run_ffd(env=machine.env | words)
    assert (result.returncode, result.stderr) == (0, "")
    return [entry.removeprefix("plain,") for entry in result.stdout.split()]


@needs_processes
@pytest.mark.process
@pytest.mark.full
def test_sweep_values_and_the_completion_of_runs(home):
    with workstation(home) as machine:
        assert completions(machine, "ffd logs ") == []
        sweep = ("--sweep", "a=--amp,", "--sweep", "h=64 64")
        machine.ffd("run", "--name", "split", *sweep, "--", "sh", "-c", "printf '<%s>' {a} {h}")
        assert "<--amp><64><64>" in machine.ffd("logs", "split/main[0]").stdout
        assert "<>" not in machine.ffd("logs", "split/main[1]").stdout
        assert "write \\," in machine.ffd("run", "--print", "--sweep", "h=[1,2],[3,4]", "--", "echo", "{h}").stderr
        assert "warning" not in machine.ffd("run", "--sweep", r"h=[1\,2],[3\,4]", "--", "echo", "{h}").stderr
        assert "[3,4]" in machine.ffd("logs", "echo/main[1]").stdout

        assert completions(machine, "ffd logs ") == ["echo.1", "split.1"]
        assert completions(machine, "ffd cancel echo.1 sp") == ["split.1"]
        assert completions(machine, "ffd describe split.") == ["split.1"]
        assert completions(machine, "ffd --project other logs ") == []
        assert completions(machine, f"ffd logs --address unix:{home}/none.sock ") == []


@pytest.mark.full
@needs_processes
@pytest.mark.process
def test_completion_from_the_database_agrees_with_the_daemon(home):
    expected = {
        "ffd logs ": ["b.1", "a.3", "a.1"],
        "ffd logs a.": ["a.3", "a.1"],
        "ffd logs a.1": ["a.1"],
        "ffd logs %.": [],
        "ffd submit --after b": ["b.1"],
        "ffd retry --state $XDG_STATE_HOME/ffd b": ["b.1"],
        f"ffd retry --state {home}/other ": [],
        "ffd --project lab logs ": [],
        "ffd --project lab/x logs ": ["b.1"],
        "ffd --project lab/ logs ": ["b.1"],
    }
    with workstation(home) as machine:
        machine.ffd("daemon", "start")
        for _ in range(3):
            machine.ffd("run", "--name", "a", "--", "true")
        machine.ffd("run", "--project", "lab/x", "--name", "b", "--", "true")
        machine.ffd("rm", "--yes", "a.2")
        assert {line: completions(machine, line) for line in expected} == expected
        machine.ffd("daemon", "stop")
        assert {line: completions(machine, line) for line in expected} == expected

        machine.ffd("rm", "--yes", "a.3")
        assert completions(machine, "ffd logs ") == ["b.1", "a.1"]
        (machine.state / "ffd.db").write_text("damaged")
        assert completions(machine, "ffd logs ") == []


@needs_processes
@pytest.mark.process
@pytest.mark.full
def test_a_job_shows_its_gpu_as_nvidia_smi_numbers_it(home):
    lines = [f"echo NVIDIA H100, 81920, {number}, 0:0:{number}.0, Disabled, GPU-{number}\n" for number in range(4)]
    (home / "nvidia-smi").write_text("#!/bin/sh\n" + "".join(lines))
    (home / "nvidia-smi").chmod(0o755)
    hold = 'echo "$CUDA_VISIBLE_DEVICES" >"$HOME/{s}.new"; mv "$HOME/{s}.new" "$HOME/{s}"; sleep 600'
    with workstation(home) as machine:
        machine.env |= {"PATH": f"{home}:{os.environ['PATH']}", "CUDA_VISIBLE_DEVICES": "1,3"}
        machine.ffd("daemon", "start")
        options = ("--gpus", "1", "--cpus", "0.1", "--", "sh", "-c", hold)
        machine.ffd("submit", "--name", "single", *options)
        eventually((home / "{s}").exists)
        machine.ffd("submit", "--name", "sweep", "--sweep", "s=a,b", *options)
        eventually((home / "a").exists)
        single, trial = (int((home / name).read_text().removeprefix("GPU-")) for name in ("{s}", "a"))
        assert {single, trial} == {1, 3}

        assert f"GPU IDs\n  main: {single}\n" in machine.ffd("describe", "single").stdout
        assert re.search(rf"^GPU IDs: +{trial}$", machine.ffd("describe", "sweep/main[0]").stdout, re.MULTILINE)
        assert [item["gpu_numbers"] for item in machine.json("items", "sweep")] == [[trial], []]
        assert "GPU IDS" in machine.ffd("items", "sweep").stdout
        holders = dict(re.findall(r"^ +(\d) +(\w+)\.1/main", machine.ffd("gpus").stdout, re.MULTILINE))
        assert holders == {str(single): "single", str(trial): "sweep"}
        [node] = machine.json("nodes")
        assert "in nvidia-smi, 0 is 1, 1 is 3" in machine.ffd("nodes", "show", node["name"]).stdout


def test_no_gpu_number_is_shown_if_the_node_chooses_the_gpus():
    assert numbers_of(Node("n1", gpu_count=2)) == (0, 1)
    assert numbers_of(Node("n1", gpu_count=2, assigns_gpus=True)) == ()
