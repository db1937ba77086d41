"""One user's machine with real terminals, for tests of the daemons that commands start by themselves."""

import json
import os
import select
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

from support.forked_cli import run_ffd
from support.waiting import TIMEOUT_S, eventually

COMMAND = (sys.executable, "-W", "error", "-m", "ffd.cli.main")
# The signals are reset because the tests may run under nohup or in a shell's background.
LOGIN = """
import os, signal, sys
os.login_tty(0)
for number in (signal.SIGHUP, signal.SIGINT):
    signal.signal(number, signal.SIG_DFL)
os.execvp(sys.argv[1], sys.argv[1:])
"""


def is_daemon(command):
    """Return whether a command line is that of a daemon in a new interpreter, or of a forked one."""
    return "daemon_process" in command or "ffd temporary daemon" in command


class Terminal:
    """An ffd command with a pseudo-terminal as its controlling terminal. `shell` is a command that runs it."""

    def __init__(self, arguments, env, shell=()):
        self._master, slave = os.openpty()
        command = [sys.executable, "-c", LOGIN, *shell, *COMMAND, *arguments]
        self.process = subprocess.Popen(command, stdin=slave, env=env)
        self._device = os.ttyname(slave)
        os.close(slave)
        self.shown = ""
        self._is_closed = False
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self):
        with suppress(OSError):
            while not self._is_closed:
                if select.select([self._master], [], [], 0.02)[0]:
                    self.shown += os.read(self._master, 65536).decode(errors="replace")

    def expect(self, text):
        eventually(lambda: self.shown, lambda shown: text in shown or not self._reader.is_alive(), what=text)
        assert text in self.shown, self.shown

    def type(self, keys):
        os.write(self._master, keys.encode())

    def is_frozen(self):
        """Return whether a write to the terminal would block, as after ctrl+s."""
        with open(os.open(self._device, os.O_WRONLY | os.O_NOCTTY), "wb") as device:
            return not select.select([], [device], [], 0)[1]

    def interrupt(self, answer):
        """Press ctrl+c once the command follows its workflow, and answer the question."""
        self.wait_until_following()
        self.type("\x03")
        self.expect("[d]etach")
        self.type(f"{answer}\n")

    def wait_until_following(self):
        """Wait until the progress display has been redrawn twice. By then, ctrl+c asks its question."""
        eventually(lambda: self.shown.count("\r\x1b[2K") >= 2 or self.process.poll() is not None)
        assert self.process.poll() is None, self.shown

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self._reader.join()
            os.close(self._master)

    def wait(self):
        """Wait until the command has exited and no process has the terminal open. Return the exit code."""
        code = self.process.wait(TIMEOUT_S)
        self._reader.join(TIMEOUT_S)
        assert not self._reader.is_alive() and "Traceback" not in self.shown, self.shown
        return code


class Workstation:
    """The machine of the `home` fixture."""

    def __init__(self, home):
        self.home, self.work, self.state = home, home / "work", home / "state/ffd"
        self.env = {**os.environ, "HOME": str(home), "FFD_DEBUG": "1", "TERM": "xterm", "COLUMNS": "200"}
        self.terminals = []

    def ffd(self, *arguments, code=0, **options):
        result = run_ffd(*arguments, env=self.env, **options)
        assert result.returncode == code, result.stderr
        return result

    def json(self, *arguments):
        return json.loads(self.ffd(*arguments, "-o", "json").stdout)

    def terminal(self, *arguments, shell=(), **variables):
        self.terminals.append(Terminal(arguments, self.env | variables, shell))
        return self.terminals[-1]

    def processes(self):
        """Return the commands of the processes whose environment, arguments or stderr are in this home, by PID."""
        found = {}
        for directory in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                command = os.fsdecode((directory / "cmdline").read_bytes())
                names = command + os.fsdecode((directory / "environ").read_bytes())
                with suppress(OSError):  # /proc shows the fork server's environment for a daemon that it has forked.
                    names += os.readlink(directory / "fd/2")
                if f"{self.home}/" in names:
                    found[int(directory.name)] = command.replace("\0", " ")
        return found

    def daemons(self):
        """Return the PIDs of the daemons that run without a terminal."""
        return [pid for pid, command in self.processes().items() if is_daemon(command)]

    def wait_until_nothing_is_left(self):
        eventually(self.processes, lambda found: not found, what="the last process")

    def power_off(self):
        """Kill all processes, none of which notices the end of another."""
        while found := self.processes():
            for number in (signal.SIGSTOP, signal.SIGKILL):
                for pid in found:
                    with suppress(ProcessLookupError):
                        os.kill(pid, number)


@contextmanager
def workstation(home):
    machine = Workstation(home)
    try:
        yield machine
    finally:
        machine.power_off()
        for terminal in machine.terminals:
            terminal.close()
            terminal.process.wait()
        with suppress(FileNotFoundError):
            print((machine.state / "daemon.log").read_text())
