"""A command's exit code reports its result, also if the reader of its output leaves early."""

import os
import subprocess
import sys

import pytest
from support.cli.workstation import COMMAND, workstation
from support.waiting import TIMEOUT_S

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]


@pytest.fixture
def machine(home):
    with workstation(home) as machine:
        yield machine


def run_without_reader(machine, *arguments):
    """Run a command whose stdout and stderr are a pipe that nobody reads, and return its exit code."""
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "w") as pipe:
        options = {"stdin": subprocess.DEVNULL, "stdout": pipe, "stderr": pipe, "timeout": TIMEOUT_S}
        return subprocess.run([*COMMAND, *arguments], env=machine.env, check=False, **options).returncode


@pytest.mark.parametrize("progress", ["plain", "tty", "json"])
def test_run_exits_with_the_result(machine, progress):
    assert run_without_reader(machine, "run", "--progress", progress, "--", "sh", "-c", "echo 1; exit 3") == 1


def test_other_commands_finish_their_work_and_only_streams_stop(machine):
    (machine.work / "fails.yaml").write_text("tasks: {t: {run: exit 3}}")
    (machine.work / "waits.yaml").write_text("tasks: {t: {run: 'while echo x; do sleep 0.1; done'}}")
    (machine.work / "invalid.yaml").write_text("tasks: {t: {runn: x}}")
    machine.ffd("daemon", "start")
    for line, code in (
        ("submit --wait fails.yaml", 1),
        ("wait fails", 1),
        ("lint fails.yaml invalid.yaml", 3),
        ("logs missing", 6),
        ("submit waits.yaml waits.yaml", 0),
        ("logs --follow waits.1", 0),
        ("cancel waits.1 waits.2", 0),
        ("wait waits.2", 9),
    ):
        assert run_without_reader(machine, *line.split()) == code, line
