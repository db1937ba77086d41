"""Whatever happens to the command that started the temporary daemon, the other terminals' work advances."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support.cli.workstation import COMMAND, workstation
from support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

CHATTY = ("--name", "first", "--", "sh", "-c", "echo >>first.began; until test -e first.go; do echo x; sleep 0.1; done")
QUEUE = """
name: second
tasks:
  a: {run: "until test -e second.go; do sleep 0.1; done"}
  b: {needs: [a], run: echo >>second.ran}
  c: {needs: [b], run: echo >>second.ran}
"""
JOB_CONTROL = ("bash", "-mc", '"$@"; read -r; fg', "bash")  # Enter resumes the suspended command.


@pytest.fixture
def machine(home):
    with workstation(home) as machine:
        (machine.work / "second.yaml").write_text(QUEUE)
        yield machine


def start_first(machine, *options, shell=()):
    terminal = machine.terminal("run", *options, *CHATTY, shell=shell)
    terminal.wait_until_following()
    eventually((machine.work / "first.began").exists)
    return terminal


@pytest.mark.ci_cases(1)
@pytest.mark.safety
@pytest.mark.parametrize(("action", "code"), [("freeze", 0), ("suspend", 0), ("close", 129), ("kill", -signal.SIGKILL)])
def test_the_second_terminals_queue_advances(machine, action, code):
    first = start_first(machine, shell=JOB_CONTROL if action == "suspend" else ())
    second = machine.terminal("run", "second.yaml")
    second.wait_until_following()
    daemons = machine.daemons()
    if action == "freeze":
        first.type("\x13")  # ctrl+s
        eventually(first.is_frozen)
    elif action == "suspend":
        first.type("\x1a")  # ctrl+z
        first.expect("Stopped")
    elif action == "close":
        first.close()
    else:
        first.process.kill()

    (machine.work / "second.go").touch()
    assert second.wait() == 0, second.shown
    assert (machine.work / "second.ran").read_text() == "\n\n"
    assert machine.json("get", "first")["state"] == "running"
    assert machine.daemons() == daemons

    (machine.work / "first.go").touch()
    if action in ("freeze", "suspend"):
        first.type("\x11\n")  # ctrl+q and Enter
    assert first.wait() == code, first.shown
    machine.wait_until_nothing_is_left()
    assert machine.json("get", "first")["state"] == "succeeded"
    assert (machine.work / "first.began").read_text() == "\n"


@pytest.mark.full
def test_a_killed_command_takes_its_simulated_nodes_with_it(machine):
    start_first(machine, "--pretend", "1x1:H100").process.kill()
    eventually(lambda: not machine.daemons())


@pytest.mark.full
def test_the_daemon_keeps_nothing_of_its_command(machine):
    """`pkill -f train.py` must not match the daemon, and a reader of the command's files must see their end."""
    reader, writer = os.pipe()
    with subprocess.Popen([*COMMAND, "run", *CHATTY], env=machine.env, pass_fds=[writer]) as run:
        os.close(writer)
        eventually((machine.work / "first.began").exists)
        [daemon] = machine.daemons()
        assert "first" not in machine.processes()[daemon]
        assert Path(f"/proc/{daemon}/cwd").readlink() == Path("/")
        assert os.getsid(daemon) != os.getsid(run.pid)
        run.kill()
    with open(reader) as pipe:
        assert pipe.read() == ""


@pytest.mark.full
def test_a_command_replaces_its_killed_daemon(machine):
    first = start_first(machine)
    os.kill(*machine.daemons(), signal.SIGKILL)
    (machine.work / "first.go").touch()
    assert first.wait() == 0, first.shown
    assert not machine.daemons()
    assert (machine.work / "first.began").read_text() == "\n"


@pytest.mark.full
def test_sigterm_cancels_even_if_the_daemon_gets_it_too(machine):
    command = [*COMMAND, "run", "--no-input", "--no-logs", *CHATTY]
    with subprocess.Popen(command, env=machine.env, stderr=subprocess.PIPE) as run:
        assert any(b"main running" in line for line in run.stderr)
        os.kill(*machine.daemons(), signal.SIGTERM)
        run.terminate()
        assert b"received SIGTERM; cancelling first.1" in run.stderr.read()
    assert run.returncode == 9
    machine.wait_until_nothing_is_left()
    assert machine.json("get", "first")["state"] == "cancelled"


@pytest.mark.full
def test_an_unusable_state_directory_is_explained(machine):
    result = machine.ffd("run", "--state", "second.yaml/state", "--", "true", code=7)
    assert "cannot create the state directory" in result.stderr
