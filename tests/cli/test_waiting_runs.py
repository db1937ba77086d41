"""Test queueing, selecting, cancelling and awaiting runs as a user who never starts a daemon."""

import subprocess
import sys

import pytest
from support.cli.workstation import COMMAND, workstation
from support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

HOLD = ("--", "sh", "-c", "until test -e go; do sleep 0.05; done")


@pytest.mark.safety
def test_waiting_runs_are_selected_cancelled_and_awaited(home):
    with workstation(home) as machine:
        machine.ffd("wait", "--all")
        first = machine.ffd("submit", "--name", "first", "--cpus", "0.1", "--total-timeout", "1h", *HOLD)
        assert first.stdout == "first.1\n"
        assert "started a temporary daemon" in first.stderr and "includes the wait" not in first.stderr
        queued = ("--cpus", str(machine.json("nodes")[0]["cpu_millis"] / 1000), "--total-timeout", "1h", "--", "true")
        for command in (("submit",), ("run", "--detach")):
            assert "includes the wait" in machine.ffd(*command, *queued).stderr
        assert machine.ffd("ls", "--state", "waiting", "-o", "name").stdout == "true.2\ntrue.1\n"
        running = machine.json("ls", "--state", "running")
        assert [page["state"] for page in running] == ["running"] * 3
        assert running[0]["first_attempt_at_ms"] == 0 < running[0]["started_at_ms"]
        assert machine.ffd("resume", "true.1").stdout == "true.1 waiting\n"
        why = machine.ffd("why", "true.1").stdout
        assert "this machine" in why and "add nodes" not in why

        machine.ffd("cancel", code=2)
        assert machine.ffd("cancel", "--waiting").stdout.split()[::2] == ["true.2", "true.1"]
        late = machine.ffd("run", *queued[:2], "--total-timeout", "1s", "--sweep", "x=1,2", "--", "echo", "{x}", code=1)
        assert "never started" in late.stderr and "ffd cp" not in late.stderr
        assert "first.1 has not ended" in machine.ffd("wait", "--all", "--timeout", "1s", code=8).stderr
        (machine.work / "go").touch()
        machine.ffd("wait", "--all")
        assert machine.json("get", "first")["state"] == "succeeded"
        machine.wait_until_nothing_is_left()


@pytest.mark.full
def test_a_broken_chain_does_not_block_a_wait_for_all(home):
    with workstation(home) as machine:
        (machine.work / "a.sh").write_text("#!/deleted/python\n")
        (machine.work / "a.sh").chmod(0o755)
        (machine.work / "a.yaml").write_text("name: a\ntasks: {t: {command: [./a.sh]}}")
        machine.ffd("run", "--detach", "a.yaml")
        machine.ffd("submit", "--name", "b", "--after", "a.1", "--", "true")
        machine.ffd("submit", "--name", "c", "--after", "b.1", "--", "true")
        assert "c.1 cannot start, because a.1 did not succeed" in machine.ffd("wait", "--all", code=1).stderr
        assert "the interpreter '/deleted/python'" in machine.json("get", "a")["cause"]["message"]
        machine.wait_until_nothing_is_left()
        assert machine.ffd("ls", "--state", "waiting", "-o", "name").stdout == "c.1\nb.1\n"
        machine.ffd("cancel", "--waiting")
        machine.ffd("wait", "--all")


@pytest.mark.full
@pytest.mark.safety
def test_a_wait_for_all_reports_an_earlier_failure_once_to_the_script_that_submitted_it(home):
    with workstation(home) as machine:
        machine.ffd("submit", "--name", "early", "--", "false")
        machine.ffd("submit", "--name", "awaited", "--", "false")
        machine.ffd("wait", "awaited", code=1)
        machine.wait_until_nothing_is_left()
        another_script = ["sh", "-c", '"$@" wait --all; exit $?', "sh", *COMMAND]
        subprocess.run(another_script, env=machine.env, start_new_session=True, check=True)
        reported = machine.ffd("wait", "--all", code=1).stderr
        assert "early.1" in reported and "awaited.1" not in reported
        machine.ffd("wait", "--all")

        machine.ffd("daemon", "start")
        machine.ffd("retry", "early")
        eventually(lambda: machine.json("get", "early")["state"] == "failed", what="the second failure")
        machine.ffd("wait", "--all", code=1)


@pytest.mark.parametrize("variable", ["FFD_ADDRESS", "FFD_CONFIG"])
def test_a_configured_daemon_that_is_down_is_not_replaced(home, variable):
    with workstation(home) as machine:
        (home / "ffd.toml").touch()
        machine.env[variable] = f"unix:{home}/down.sock" if variable == "FFD_ADDRESS" else f"{home}/ffd.toml"
        for command in (("submit",), ("run", "--detach")):
            machine.ffd(*command, "--", "true", code=5)
        assert not machine.processes()
