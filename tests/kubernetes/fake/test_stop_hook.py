"""Run the preStop hook on local processes, with the shells that the test images of real pods lack."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from support.e2e.grace_scenario import AS_MAIN_PROCESS, LOADER

from ffd._portable.process_tree import POD_STOP_FILE
from ffd.plugins._runtime.kubernetes.manifest.stop_hook import STAY_AS_PARENT, stop_hook
from ffd.plugins._runtime.launch import SHELL_WAITS
from ffd.plugins._runtime.local.stops import descendants

pytestmark = [
    pytest.mark.process,
    pytest.mark.safety,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the hook reads /proc"),
]

TRAIN = """sh -c 'trap "sleep 0.3; echo saving && touch saved; exit" TERM; echo started; while :; do sleep 0.1; done'"""
PYTHON_TRAIN = """
import os, signal, time
signal.signal(signal.SIGTERM, lambda *_: (time.sleep(0.3), open("saved", "w"), os._exit(0)))
print("started", flush=True)
while True:
    time.sleep(0.1)
"""
SIGWAIT_TRAIN = """import multiprocessing.resource_tracker, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("started", flush=True)
while not signal.sigtimedwait([signal.SIGTERM], 0):
    time.sleep(0.1)
time.sleep(0.3)
open("saved", "w")
"""
# As `sitecustomize`, this holds Python's resource tracker in its start-up, where it blocks SIGTERM, until the save.
SLOW_TRACKER = """
import os, sys, time
while "resource_tracker import main" in sys.orig_argv[-1] and not os.path.exists("saved"):
    time.sleep(0.05)
"""
EXIT_WAIT_S = 120
PARENT = ["sh", "-euc", STAY_AS_PARENT, "sh"]
COMMANDS = {
    "command": ["bash", "-c", f"{TRAIN}; exit"],
    "tee": ["bash", "-c", f"exec > >(tee outer); {TRAIN} | tee inner; exit"],
    # Bash looks like this while it starts a process.
    "blocked": ["env", "--block-signal=TERM", "bash", "-c", f"env --default-signal=TERM {TRAIN}; exit"],
    "exit-trap": ["bash", "-c", f"trap 'echo bye' EXIT; {TRAIN}"],
    "loader": ["bash", "-c", '"$0" loader.py t fork; exit', sys.executable],
    "unnamed-loader": ["bash", "-c", '"$0" loader.py unnamed fork; exit', sys.executable],
    "fork-server": ["bash", "-c", '"$0" loader.py t forkserver; exit', sys.executable],
    "slow-tracker": ["bash", "-c", 'PYTHONPATH=. "$0" loader.py t forkserver; exit', sys.executable],
    # Unlike the tracker, this program blocks SIGTERM in order to wait for it.
    "sigwait": ["bash", "-c", '"$0" -c "$1"; exit', sys.executable, SIGWAIT_TRAIN],
    "script": [*PARENT, "bash", "-c", f"{SHELL_WAITS}{TRAIN} & wait"],
}


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize("form", COMMANDS)
def test_the_main_process_outlasts_the_save(tmp_path: Path, shell: str, form: str) -> None:
    (tmp_path / "loader.py").write_text(LOADER)
    (tmp_path / "train.py").write_text(PYTHON_TRAIN)
    (tmp_path / "sitecustomize.py").write_text(SLOW_TRACKER)
    script = stop_hook(is_script=form == "script", is_wrapped=False, uses_entrypoint=False)[-1]
    before, after = script.replace(POD_STOP_FILE, "stopping").split("/proc/[0-9]*")  # It must see no other process.
    command = [*AS_MAIN_PROCESS, *COMMANDS[form]]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, start_new_session=True) as main:
        main.stdout.readline()
        container = " ".join(f"/proc/{pid}" for pid in (main.pid, *descendants(main.pid)))
        with subprocess.Popen([shell, "-c", before + container + after], cwd=tmp_path):
            try:
                main.wait(EXIT_WAIT_S)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(main.pid, signal.SIGKILL)
            assert (tmp_path / "saved").exists()


@pytest.mark.parametrize(("ending", "code"), [("exit 3", 3), ("kill -KILL $$", 137), ("trap '' TERM; kill 0", 0)])
def test_the_parent_shell_changes_no_exit(ending: str, code: int) -> None:
    command = [*PARENT, "bash", "-c", f"echo text >&2; {ending}"]
    done = subprocess.run(command, capture_output=True, start_new_session=True)
    assert (done.returncode, done.stderr) == (code, b"text\n")
