"""A workflow that runs across an in-place upgrade, on any runtime.

staged   uses the SDK before and after the upgrade, and has a secret, `metrics` and a stored artifact
late     imports ffd before the upgrade but first calls it afterwards, and has an artifact in a shared directory
after    starts after the upgrade, and reads the results of both
"""

import json
import subprocess
from collections.abc import Callable
from pathlib import Path

from ffd import __version__
from support.waiting import eventually

SECRET = "a-secret-value"
RUNNING = ("staged", "late")
PROGRAM = """
import os, pathlib, time, ffd

def wait_for_gate():
    print("waiting with", ffd.__version__, flush=True)
    while not os.path.exists(os.environ["GATE"]):
        time.sleep(0.1)

def main():
    if os.environ["FFD_TASK"] == "staged":
        ffd.log("started")
    pathlib.Path("note").write_text("a note")
    wait_for_gate()
    assert ffd.submit and ffd.aio.submit
    ffd.set_output("answer", ffd.params()["answer"])
    pathlib.Path(os.environ["FFD_ARTIFACT_model"]).write_text(os.environ["FFD_TASK"])
    print("loss 0.5, token", os.environ.get("TOKEN"))
    print("finished attempt", os.environ["FFD_ATTEMPT"])

if __name__ == "__main__":
    main()
"""
AFTER = """
echo "read $(cat model) $(cat ${{ tasks.late.artifacts.model.uri }})"
echo "got ${{ tasks.staged.outputs.answer }} ${{ tasks.late.outputs.answer }} ${{ tasks.staged.outputs.loss }}"
python3 -c 'import ffd; ffd.log("running with " + ffd.__version__)'
"""


class Scenario:
    """One run of the workflow. `command` returns the command line for some arguments of ffd.

    `shared` is a directory that the tasks can write to. They see it at `mount`, if that is given.
    """

    def __init__(self, name: str, command: Callable[..., list[str]], shared: Path, mount: str = "") -> None:
        self.name, self._command, self._shared, self._mount = name, command, shared, mount or str(shared)
        self._old_version = ""

    def ffd(self, *arguments: str, stdin: str = "", succeeds: bool = True) -> str:
        done = self._run(arguments, stdin, succeeds)
        return done.stdout + done.stderr

    def output(self, *arguments: str) -> str:
        return self._run(arguments, "", True).stdout

    def succeeds(self, *arguments: str) -> bool:
        return not subprocess.run(self._command(*arguments), input="", capture_output=True, timeout=240).returncode

    def _run(self, arguments: tuple[str, ...], stdin: str, succeeds: bool) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(self._command(*arguments), input=stdin, capture_output=True, text=True, timeout=240)
        assert (done.returncode == 0) == succeeds, (arguments, done.stdout, done.stderr)
        return done

    def start(self, old_version: str, **defaults: object) -> None:
        """Submit the workflow to the old daemon, and wait until its first tasks run."""
        self._old_version = old_version
        gate = {"GATE": f"{self._mount}/gate"}
        tasks = {
            "staged": {
                "call": "program:main",
                "env": gate,
                "secrets": {"TOKEN": "hub/token"},
                "metrics": {"regex": r"loss (?P<loss>[\d.]+)"},
                "outputs": {"answer": "int", "loss": "float"},
                "artifacts": {"model": {"path": "model", "store": True}},
            },
            "late": {
                "run": "python3 program.py",
                "env": gate,
                "outputs": {"answer": "int"},
                "artifacts": {"model": {"path": f"{self._mount}/{self.name}.model"}},
            },
            "after": {"run": AFTER, "inputs": {"model": "${{ tasks.staged.artifacts.model.uri }}"}},
        }
        workflow = {"name": self.name, "code": ".", "params": {"answer": 42}, "defaults": defaults, "tasks": tasks}
        project = self._shared / self.name
        project.mkdir()
        (project / "program.py").write_text(PROGRAM)
        (project / "workflow.json").write_text(json.dumps(workflow))
        self.ffd("secret", "set", "hub/token", stdin=SECRET)
        self.ffd("submit", str(project / "workflow.json"))
        eventually(self._are_tasks_waiting, what="the tasks", timeout_s=240)

    def _are_tasks_waiting(self) -> bool:
        logs = self.ffd("logs", self.name)
        assert "Traceback" not in logs, logs
        return logs.count(f"waiting with {self._old_version}") == len(RUNNING)

    def check_copy(self) -> None:
        copy = self._shared / f"{self.name}.note"
        self.ffd("cp", f"{self.name}/staged:note", str(copy))
        assert copy.read_text() == "a note"

    def check_exec_and_stack(self) -> None:
        """Check that the new daemon finds the program behind the old wrappers."""
        for task in RUNNING:
            assert "a note" in self.ffd("exec", f"{self.name}/{task}", "--", "cat", "note")
        stacks = self.ffd("stack", f"{self.name}/staged")
        assert "wait_for_gate" in stacks and "wrapper" not in stacks, stacks

    def finish(self, keeps_old_sdk: bool = False) -> None:
        """Release the tasks, and check their results and logs.

        `keeps_old_sdk` means that the run's PATH leads to an environment in which the old release is still installed.
        """
        sdk_version = self._old_version if keeps_old_sdk else __version__
        (self._shared / "gate").touch()
        self.ffd("wait", self.name, "--timeout", "180s")
        logs = self.ffd("logs", self.name)
        for line in (f"waiting with {self._old_version}", "finished attempt 1"):
            assert logs.count(line) == len(RUNNING), logs
        for line in ("read staged late", "got 42 42 0.5", f"running with {sdk_version}"):
            assert line in logs, logs
        assert "token ***" in logs, logs
