"""Try waiting jobs with `ffd shell REF -- COMMAND`. The same checks run on the local runtime, on Slurm and in pods."""

import json
import shlex
import signal
from collections.abc import Callable
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Any

from support.waiting import eventually

WAIT_S = 120
PROGRAM = """
import os, sys
print("lr", os.environ["LR"], sys.argv[1:])
open(os.path.join(os.environ["FFD_CHECKPOINT_DIR"], "step"), "w").close()
open(os.environ["FFD_OUTPUT"], "a").write("loss=1\\n")
import no_such_module
"""
SLEEP = ("sh", "-c", "echo started; exec sleep 600")


class Trials:
    """A user whose job waits. `command` returns the arguments that start `ffd` with the given ones."""

    def __init__(self, command: Callable[..., list[Any]], project: Path) -> None:
        self._command = command
        self._project = project

    def start(self, *arguments: str) -> Popen[str]:
        return Popen(self._command(*arguments), stdin=DEVNULL, stdout=PIPE, stderr=PIPE, text=True)

    def run(self, *arguments: str) -> tuple[int, str, str]:
        with self.start(*arguments) as process:
            stdout, stderr = process.communicate(timeout=WAIT_S)
        return process.returncode, stdout, stderr

    def state(self, ref: str) -> str:
        return str(json.loads(self.run("get", ref, "-o", "json")[1])["state"])

    def submit(self, name: str, **fields: Any) -> None:
        (self._project / "train.py").write_text(PROGRAM)
        task = {"run": "python3 train.py --epochs 3", "env": {"LR": "0.1"}, "checkpoint": True, **fields}
        path = self._project / f"{name}.json"
        path.write_text(json.dumps({"name": name, "code": ".", "tasks": {"train": task}}))
        code, _, stderr = self.run("submit", str(path))
        assert code == 0, stderr

    def check_offered_trial(self, name: str) -> None:
        """Run the command that `ffd why` offers for the waiting run `name`, which must stay as it is."""
        answer = eventually(lambda: self.run("why", name)[1], lambda text: "ffd-task" in text, timeout_s=WAIT_S)
        events = self.run("events", name)[1]
        offer = next(line for line in answer.splitlines() if "ffd-task" in line)
        code, stdout, stderr = self.run("shell", *shlex.split(offer.partition(" shell ")[2]))
        assert (code, stdout) == (1, "lr 0.1 ['--epochs', '3']\n"), stderr
        assert stderr.startswith(f"shared with {name}.1/train: $FFD_RUN_DIR\n") and "no_such_module" in stderr
        assert self.state("shell") == "cancelled"
        script = 'ls -A "$FFD_CHECKPOINT_DIR"; echo "$1"; exit 42'
        result = self.run("shell", name, "--gpus", "0", "--", "sh", "-c", script, "sh", "it's $HOME")
        assert result[:2] == (42, "it's $HOME\n"), result
        assert self.run("events", name)[1] == events

    def check_timeout(self, name: str) -> None:
        code, stdout, stderr = self.run("shell", name, "--gpus", "0", "--timeout", "5s", "--", *SLEEP)
        assert (code, stdout) == (8, "started\n") and "still running at the time limit" in stderr, stderr

    def check_signal(self, name: str, number: int) -> None:
        """Check that no shell is left after the client gets a signal. After SIGKILL, this takes up to a minute."""
        with self.start("shell", name, "--gpus", "0", "--", *SLEEP) as process:
            assert process.stdout and process.stdout.readline() == "started\n"
            process.send_signal(number)
            _, stderr = process.communicate(timeout=WAIT_S)
        if number == signal.SIGKILL:
            eventually(lambda: self.state("shell") == "succeeded", timeout_s=WAIT_S)
        else:
            assert (process.returncode, self.state("shell")) == (128 + number, "cancelled"), stderr
