"""Stop shell scripts in each way that a task can be stopped, and print what they did as JSON.

    python stopped_scripts.py SENDER SHELL...

This is a program so that PYTHONPATH can select a release of ffd, from 0.7.0 on. The processes, ffd's traps and the code
that signals and awaits them are real. The functions in `SENDERS` stand in for the supervisor, Slurm and the kubelet.
"""

import inspect
import json
import math
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

try:
    from ffd.plugins.runtime import launch
    from ffd.plugins.runtime.kubernetes.manifest import stop_hook as hooks
    from ffd.plugins.runtime.local import stops
    from ffd.portable.process_tree import POD_STOP_FILE, read_processes
except ModuleNotFoundError:  # before 0.13.0
    from ffd._portable.process_tree import POD_STOP_FILE, read_processes
    from ffd.plugins._runtime import launch
    from ffd.plugins._runtime.kubernetes.manifest import stop_hook as hooks
    from ffd.plugins._runtime.local import stops

TIMEOUT_S = 60
ALWAYS_HAS_RELAY = hasattr(hooks, "hook_file")  # since 0.12.0
RELAY = "import sys; from ffd.runner.sidecar.relay import main; main(sys.argv[1:])"
FILES = {
    # Like most training programs, this one prints before it has saved.
    "train": "trap 'sleep 0.3; echo saving; echo saved >>events; exit 0' TERM; sh slow & wait",
    "slow": ": >ready; exec sleep 600",
    "stubborn": "trap '' TERM; env --default-signal=TERM sh slow; sleep 0.3; echo saved >>events",
    "note": 'echo "$1" >>events',
    "activate": "VIRTUAL_ENV=.",
    "clean": 'sh note cut "$(sh slow)"',
    "handler": "trap 'stopping=1' TERM",
    "functions": "handle() { trap -- 'stopping=1' INT 15; }; reset() { trap - TERM; }",
}
# `sh note cut` stands for a command such as `rm`, and `sh note next` for the rest of the script.
SCRIPTS = {
    "program": "sh train; sh note next",
    "last-program": "sh train",
    "nested": "sh -c 'sh train; sh note next'; sh note next",
    "background": "sh train & wait; sh note next",
    "ignores-term": "sh stubborn; sh note next",
    "tee": "sh train | tee log; sh note next",
    "exit-trap": "trap 'sh note cleanup' EXIT; sh train; sh note next",
    "exit-and-term-trap": "trap 'sh note cleanup' EXIT; trap 'exit 1' TERM; sh train; sh note next",
    "finished-argument": "sh train $(echo 1); sh note next",
    "assigned": "x=$(exec sh train); sh note next",
    "venv-assigned": ". ./activate; x=$(exec sh train); sh note next",
    "argument": 'sh note cut "$(sh slow)"; sh note next',
    "saving-argument": 'sh note cut "$(exec sh train)"; sh note next',
    "venv-argument": '. ./activate; trap : EXIT; sh note cut "$(sh slow)"; sh note next',
    "function-argument": 'clean() { sh note cut "`sh slow; echo old`"; }; clean; sh note next',
    "loop-argument": 'for i in 1 2; do sh note cut "$(sh slow)"; done',
    "sourced-argument": ". ./clean; sh note next",
    "later-trap-argument": 'sh note cut "$(sh slow)"; trap : TERM',
    "trap-argument": """trap 'exit 1' TERM; sh note cut "$(sh slow)"; sh note next""",
    "sourced-trap-argument": '. ./handler; sh note cut "$(sh slow)"',
    "trap": "trap 'stopping=1' TERM; x=$(exec sh train); sh note next",
    "sourced-trap": ". ./handler; x=$(exec sh train); sh note next",
    "function-trap": ". ./functions; main() { handle; x=$(exec sh train); sh note next; }; main",
    "variable-trap": "for s in INT TERM; do trap 'stopping=1' $s; done; x=$(exec sh train); sh note next",
    "err-then-sourced-trap": "(trap : ERR) && trap : ERR; . ./handler; x=$(exec sh train); sh note next",
    "removed-trap": ". ./functions; handle; reset; x=$(exec sh train); sh note next",
}


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def stop_from_outside(pids: list[int], script: str, directory: Path) -> None:
    """Signal the whole process group, as Slurm or a shutdown does, and wait for its processes."""
    supervisor = stops.Stops(list)
    supervisor.add(pids[0], "")
    supervisor.note_sigterm(math.inf)
    os.killpg(pids[0], signal.SIGCONT)
    os.killpg(pids[0], signal.SIGTERM)
    wait_until(lambda: not supervisor.is_stopping(pids[0]))


def stop_by_supervisor(pids: list[int], script: str, directory: Path) -> None:
    def write_log(line: str) -> None:
        with (directory / "output").open("a") as log:
            print(line, file=log)

    supervisor = stops.Stops(list)
    if "write_log" in inspect.signature(supervisor.add).parameters:  # since 0.10.0
        supervisor.add(pids[0], "", write_log)
    else:
        supervisor.add(pids[0], "")
    supervisor.send(pids[0], signal.SIGTERM)

    def has_ended() -> bool:
        if hasattr(supervisor, "substitutions"):  # since 0.8.0
            supervisor.substitutions.drain()
        return not supervisor.is_stopping(pids[0])

    wait_until(has_ended)


def hook_for(script: str) -> str:
    if ALWAYS_HAS_RELAY:
        return hooks.HOOK_FILES[hooks.hook_file(is_script=True, has_substitution=launch.has_substitution(script))]
    options = {"is_script": True, "is_wrapped": False, "uses_entrypoint": False}
    if "has_substitution" in inspect.signature(hooks.stop_hook).parameters:  # since 0.8.0
        options["has_substitution"] = launch.has_substitution(script)
    return hooks.stop_hook(**options)[-1]


def stop_by_hook(pids: list[int], script: str, directory: Path) -> None:
    hook = hook_for(script).replace(POD_STOP_FILE, "stopping")
    before, after = hook.split("/proc/[0-9]*")  # The hook must see no other process.
    container = " ".join(f"/proc/{pid}" for pid in pids)
    subprocess.run(["sh", "-c", before + container + after], cwd=directory, timeout=TIMEOUT_S, check=True)
    os.kill(pids[0], signal.SIGTERM)


SENDERS = {"plain": stop_from_outside, "ffd": stop_by_supervisor, "slurm": stop_from_outside, "kubelet": stop_by_hook}


def command_for(sender: str, shell: list[str], script: str, directory: Path) -> list[str]:
    """Return the command with which the sender's runtime starts a script."""
    if sender != "plain":
        script = launch.with_stop_traps(script) if hasattr(launch, "with_stop_traps") else launch.SHELL_WAITS + script
    if sender == "kubelet" and ALWAYS_HAS_RELAY:
        relay = [sys.executable, "-P", "-c", RELAY, str(directory), "8000"]
        return ["env", f"FFD_STOP_FILE={directory}/stopping", *relay, *shell, "-c", script]
    if sender == "kubelet":  # The pause makes the main process the oldest, even if PIDs wrap around.
        return ["sh", "-c", f"sleep 0.02; {hooks.STAY_AS_PARENT}", "sh", *shell, "-c", script]
    (directory / "script").write_text(script)
    return [*shell, "script"]


def outcome(sender: str, shell: list[str], script: str) -> str:
    """Run and stop a script. Return its events and its status, as in `saved,143`.

    The event `told` means that ffd has printed a notice.
    """
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        for file, text in {**FILES, "events": ""}.items():
            (directory / file).write_text(text)
        command = command_for(sender, shell, script, directory)
        with (
            (directory / "output").open("a") as log,
            subprocess.Popen(command, cwd=directory, start_new_session=True, stdout=log, stderr=log) as main,
        ):

            def pids() -> list[int]:
                return [main.pid, *stops.descendants(main.pid)]

            try:
                wait_until((directory / "ready").exists)
                wait_until(lambda: all(process.state == b"S" for process in read_processes(pids())))
                SENDERS[sender](pids(), script, directory)
                code = main.wait(TIMEOUT_S)
            finally:
                for process in read_processes(pids()):  # The relay starts the script in another process group.
                    process.send(signal.SIGKILL)
                with suppress(ProcessLookupError):
                    os.killpg(main.pid, signal.SIGKILL)
        status = code if code >= 0 else 128 - code
        events = (directory / "events").read_text().split()
        if "ffd: " in (directory / "output").read_text():
            events.append("told")
        return ",".join([*events, str(status)])


if __name__ == "__main__":
    stops.COMMAND_START_S = 0  # Each script has settled before its stop.
    with ThreadPoolExecutor(6) as pool:
        outcomes = pool.map(lambda script: outcome(sys.argv[1], sys.argv[2:], script), SCRIPTS.values())
        print(json.dumps(dict(zip(SCRIPTS, outcomes, strict=True))))
