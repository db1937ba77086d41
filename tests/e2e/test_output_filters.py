"""An artifact that a filter of the program's output writes is complete when it is stored or checksummed."""

import os
import subprocess
import sys
from hashlib import sha256

import pytest
from support.e2e.staging import daemon, submit_directory, succeed  # noqa: F401
from support.scripts import PYTHON

from ffd.runner import processes

pytestmark = [pytest.mark.slow, pytest.mark.safety]

FIVE = b"1\n2\n3\n4\n5\n"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("store", [True, False])
@pytest.mark.parametrize("delay_s", [0.3, 2.5])
def test_artifact_of_a_slow_filter_is_complete(daemon, store, delay_s):  # noqa: F811
    script = f"exec > >(sleep {delay_s}; tee o.log); touch o.log; seq 5"
    run = succeed(daemon, {"a": {"run": script, "artifacts": {"out": {"path": "o.log", "store": store}}}})
    artifact = run["a"].outputs["out"]
    assert (artifact["size"], artifact["sha256"]) == (len(FIVE), sha256(FIVE).hexdigest())


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("store", [True, False])
def test_filter_of_another_rank_is_awaited(daemon, store):  # noqa: F811
    script = "mkdir -p d; exec > >(sleep 0.$((FFD_RANK * 6)); cat > d/$FFD_RANK); seq 5"
    run = succeed(daemon, {"a": {"run": script, "gang": 2, "artifacts": {"out": {"path": "d", "store": store}}}})
    assert run["a"].outputs["out"]["size"] == 2 * len(FIVE)


WAITER = (
    sys.executable,
    "-c",
    "import subprocess, sys; from ffd.runner.processes import wait_for_filters as wait; "
    "subprocess.run(['bash', '-c', sys.argv[1]]); wait(True)",
)


# On a busy machine, a forked job may not run until after the script has exited. This one connects its pipe late.
LATE_FILTER = """
import os, time
read, write = os.pipe()
os.write(write, b"complete")
os.close(write)
parent = os.getpid()
if os.fork() == 0:
    while os.getppid() == parent:
        pass
    until_s = time.monotonic() + 0.3
    while time.monotonic() < until_s:
        pass
    os.dup2(read, 0)
    os.execlp("cat", "cat")
"""


def test_filter_that_has_not_connected_its_pipe_yet_is_awaited(tmp_path):
    (tmp_path / "late.py").write_text(LATE_FILTER)
    command = (*WAITER, f"{PYTHON} -S late.py >out")
    subprocess.run(command, stdin=subprocess.DEVNULL, process_group=0, cwd=tmp_path, check=True)
    assert (tmp_path / "out").read_text() == "complete"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("script", "gives_up"), [("sleep 1000 &", False), ("while :; do :; done &", False), ("sleep 1000 | cat &", True)]
)
def test_endless_background_job_gets_no_extra_time(tmp_path, script, gives_up):
    with (tmp_path / "log").open("w") as log:
        command = (*WAITER, script)
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=log, stderr=log, process_group=0, cwd=tmp_path
        ) as process:
            try:
                assert process.wait(processes.FINISH_WAIT_S) == 0
            finally:
                os.killpg(process.pid, 9)
    assert (processes.GAVE_UP in (tmp_path / "log").read_text()) == gives_up
