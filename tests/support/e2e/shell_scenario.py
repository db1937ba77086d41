"""Use `ffd shell` as a user would, through a terminal."""

import json
import os
import select
import sys
import termios
from contextlib import ExitStack
from pathlib import Path
from subprocess import Popen

import anyio

from support.e2e.exec_scenario import WAIT_S, Cli
from support.e2e.harness import RealDaemon
from support.waiting import eventually

FIT = 'echo "step $(cat out/step 2>/dev/null) of $1 with $(cat data)"; echo 10 >>out/step; exit 3\n'
TASKS = {
    "prepare": {"run": "echo rows >data", "artifacts": {"data": {"path": "data", "store": True}}},
    "train": {
        "run": 'sh fit.sh "${{ item }}"',
        "foreach": ["it's $HOME"],
        "inputs": {"data": "${{ tasks.prepare.artifacts.data.uri }}"},
        "checkpoint": {"path": "out"},
    },
}


class Terminal:
    """A run of `ffd shell` on a terminal of its own."""

    def __init__(self, stack: ExitStack, address: str, *args: str) -> None:
        self._ours, self._theirs = os.openpty()
        termios.tcsetwinsize(self._ours, (30, 100))
        self._modes, self._position, self.screen = termios.tcgetattr(self._theirs), 0, ""
        command = [sys.executable, "-m", "ffd.cli.main", "--address", address, "shell", *args]
        files = dict.fromkeys(("stdin", "stdout", "stderr"), self._theirs)
        self._process = stack.enter_context(Popen(command, start_new_session=True, **files))
        for callback in (self._process.kill, lambda: os.close(self._ours), lambda: os.close(self._theirs)):
            stack.callback(callback)

    def expect(self, keys: str, text: str) -> None:
        os.write(self._ours, keys.encode())
        while (found := self.screen.find(text, self._position)) < 0:
            assert select.select([self._ours], [], [], WAIT_S)[0], self.screen
            self.screen += os.read(self._ours, 4096).decode(errors="replace")
        self._position = found + len(text)

    def finish(self, keys: str, text: str) -> int:
        self.expect(keys, text)
        code = self._process.wait(WAIT_S)
        assert termios.tcgetattr(self._theirs) == self._modes
        return code


def check_shell(daemon: RealDaemon, project: Path) -> None:
    """Debug a failed task across a daemon restart and two terminals, and continue with the shell's files."""
    project.mkdir()
    (project / "fit.sh").write_text(FIT)
    (project / "llm.json").write_text(json.dumps({"code": ".", "tasks": TASKS}))
    cli = Cli(daemon.address)
    assert cli.run("run", str(project / "llm.json"))[0] == 1
    with ExitStack() as stack:
        stack.callback(stop_shells, daemon.address)
        first = Terminal(stack, daemon.address, "llm")
        first.expect("", "A copy of the checkpoint is in out.")
        first.expect("ffd-task; stty size\r", "step 10 of it's $HOME with rows\r\n30 100")
        first.expect("mkfifo go; echo notes >notes; (echo $((6 * 7)); cat go; echo $((7 * 7)))\r", "42\r\n")
        daemon.kill()
        anyio.run(daemon.start)
        assert cli.run("exec", "shell.1", "--", "sh", "-c", "echo >go")[0] == 0
        first.expect("", "49\r\n")
        assert first.screen.count("42\r\n") == 1

        second = Terminal(stack, daemon.address, "shell.1")
        second.expect("", "49\r\n")
        assert first.finish("", "shell.1 was entered from another terminal") == 0
        second.expect("exit\r", f"ffd --address {daemon.address} artifact get shell.1/shell files")
        assert second.finish("", "") == 0
        assert "42" not in cli.run("logs", "shell.1/shell")[1].decode()

        third = Terminal(stack, daemon.address, "shell.1")
        third.expect("", "shell.2")
        third.expect("", "A copy of the checkpoint")
        third.expect("echo $(ls) $(cat notes out/step)\r", "data fit.sh notes out notes 10 10\r\n")
        assert third.finish("\x1d", "shell.2 keeps running") == 0
        assert cli.run("shell", "--detach", "shell.2")[:2] == (0, b"shell.2\n")
    assert cli.run("artifact", "get", "shell.2/shell", "files", str(project / "kept"))[0] == 0, "it was cancelled"
    assert os.listdir(project / "kept") == ["notes"]
    assert cli.run("retry", "llm")[0] == 0 and cli.run("wait", "llm")[0] == 1
    assert b"step 10 of" in cli.run("logs", "llm/train")[1], "the shells must not have changed the original checkpoint"


def check_drained_shell(daemon: RealDaemon, target: Path) -> None:
    """Check that a shell's files are stored when its node is drained."""
    cli = Cli(daemon.address)
    with ExitStack() as stack:
        stack.callback(stop_shells, daemon.address)
        terminal = Terminal(stack, daemon.address, "llm")
        terminal.expect("", "A copy of the checkpoint")
        terminal.expect("echo idea >draft; echo $((6 * 7))\r", "42\r\n")
        node = cli.run("nodes", "-o", "name")[1].decode().strip()
        assert cli.run("nodes", "drain", node)[0] == 0
        eventually(lambda: b"preempted" in cli.run("events", "shell.3", "--export")[1].partition(b"attempt.ended")[2])
        assert cli.run("artifact", "get", "shell.3/shell#1", "files", str(target))[0] == 0
    assert (target / "draft").read_text() == "idea\n"


def stop_shells(address: str) -> None:
    cli = Cli(address)
    handles = cli.run("ls", "--name", "shell", "-o", "name")[1].decode().split()
    cli.run("cancel", *handles[:1])
    cli.run("wait", *handles)
