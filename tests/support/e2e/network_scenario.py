"""Run healthy tasks through faults of the network, and compare ffd's account with the tasks' own.

Each replica appends every line that it prints to a ledger on shared storage, which no fault cuts. The tasks are:

    gang    two ranks that only print, so their logs alone keep `timeout.idle` from stopping them
    saver   saves checkpoints, and so waits inside the SDK while the daemon is unavailable
    queue   works through a queue, and waits in the same way
    relay   a chain of items, of which one ends during each fault

A small run is also submitted during each fault that leaves the daemon working. Problems are collected until the end,
so that one long test shows them all.
"""

import json
import re
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import Any, NamedTuple

from support.waiting import eventually

IDLE_S = 30
FAULT_S = IDLE_S + 10
RECOVERY_S = 180
START_S = 600
VALUES_COUNT = 600  # enough for 50 minutes
RUN = "healthy"
STEADY = ("gang.0.0", "gang.0.1", "saver.0.0", "queue.0.0")  # the replicas that print throughout, as TASK.ITEM.RANK
LINE = re.compile(r"line (\d+) of (\S+)")
SAY = """
me=$FFD_TASK.$FFD_ITEM.$FFD_RANK
say() { echo "line $1 of $me"; echo "line $1 of $me" >> "$SHARED/$me.ledger"; }
"""
COUNT_UNTIL = SAY + 'n=0; until [ -e "$SHARED/%s" ]; do say $n; n=$((n + 1)); sleep 1; done; say $n'
GANG, RELAY = COUNT_UNTIL % "end", COUNT_UNTIL % "fault-$FFD_ITEM"
PROGRAM = f"""
import os, pathlib, time, ffd

task, shared = os.environ["FFD_TASK"], pathlib.Path(os.environ["SHARED"])

def work(number):
    line = f"line {{number}} of {{task}}.0.0\\n"
    os.write(1, line.encode())
    with open(shared / f"{{task}}.0.0.ledger", "a") as ledger:
        ledger.write(line)
    if not (shared / "end").exists():
        time.sleep(5)

if task == "queue":
    ffd.work_queue(range({VALUES_COUNT}), work)
else:
    step = 0
    while not (shared / "end").exists():
        work(step)
        step += 1
        ffd.save_checkpoint({{"step": step}})
"""


class Fault(NamedTuple):
    """A fault. `begin` injects it, and returns a context manager if it must also be healed."""

    name: str
    begin: Callable[[], AbstractContextManager[object] | None]
    duration_s: float = FAULT_S
    stops_daemon: bool = False


class Site(NamedTuple):
    """An installation of ffd.

    Attributes:
        ffd: Runs a command on the leader's machine, and returns its output.
        client_command: Returns the command line that runs ffd with some arguments on the user's machine.
        shared: A directory that the tasks can write to.
        mount: Its path inside a task.
        fields: More fields for each task.
    """

    ffd: Callable[..., str]
    client_command: Callable[..., list[str]]
    shared: Path
    mount: str
    fields: dict[str, Any]


class HealthyRun:
    """The run, the clients that follow it, and the problems that were found so far."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._runs: list[str] = []
        self._clients: dict[str, subprocess.Popen[bytes]] = {}
        self._problems: list[str] = []

    def check(self, faults: Sequence[Fault]) -> None:
        """Inject the faults in turn, end the tasks during the last one, and fail if anything was lost or doubled."""
        self._start(len(faults))
        for number, fault in enumerate(faults):
            self.await_progress(f"relay.{number}.0")
            self._note(fault.name)
            with fault.begin() or nullcontext():
                ends_at_s = time.monotonic() + fault.duration_s
                (self._site.shared / f"fault-{number}").touch()
                if fault is faults[-1]:
                    (self._site.shared / "end").touch()
                if not fault.stops_daemon:
                    self._submit(f"late{number}", {f"late{number}": {"run": SAY + "say 0"}})
                time.sleep(max(0, ends_at_s - time.monotonic()))
            self._note("the fault is over")
        self._check_clients()
        self._check_runs()
        assert not self._problems, (self._site.shared / "timeline").read_text()

    def start_clients(self) -> None:
        """Start `ffd wait` and `ffd logs --follow`. Any earlier ones must have been killed."""
        for client in self._clients.values():
            client.wait()
        for name, *options in (["wait"], ["logs", "--follow"]):
            command, path = self._site.client_command(name, RUN, *options), self._site.shared / name
            with open(f"{path}.out", "w") as out, open(f"{path}.err", "w") as err:
                self._clients[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=err)

    def _start(self, faults_count: int) -> None:
        watched = {"timeout": {"idle": f"{IDLE_S}s"}}
        program = watched | {"command": ["python3", "-c", PROGRAM]}
        tasks = {
            "gang": watched | {"run": GANG, "gang": 2, "resources": {"gpus": 5, "cpus": 0.01, "memory": "500Mi"}},
            "saver": program,
            "queue": program,
            "relay": watched | {"run": RELAY, "foreach": f"range({faults_count})", "max_parallel": 1},
        }
        self._submit(RUN, tasks)
        self.start_clients()
        eventually(self._followed, lambda lines: lines.keys() >= {*STEADY}, what="the first lines", timeout_s=START_S)

    def _submit(self, name: str, tasks: dict[str, dict[str, Any]]) -> None:
        common = {"env": {"SHARED": self._site.mount}, "resources": {"cpus": 0.01, "memory": "500Mi"}}
        tasks = {task: common | self._site.fields | fields for task, fields in tasks.items()}
        path = self._site.shared / f"{name}.json"
        path.write_text(json.dumps({"name": name, "fail_fast": False, "tasks": tasks}))
        self._site.ffd("submit", path)
        self._runs.append(name)

    def await_progress(self, *new_replicas: str) -> None:
        """Wait until the client has a new line of each running replica, except those that have stalled before."""
        printed = self._printed()
        counts = {replica: len(printed[replica]) for replica in STEADY} | dict.fromkeys(new_replicas, 0)

        def stalled() -> list[str]:
            lines = self._followed() if self._clients["logs"].poll() is None else self._printed()
            behind = [replica for replica, count in counts.items() if len(lines.get(replica, ())) <= count]
            return [problem for replica in behind if (problem := f"{replica} has stalled") not in self._problems]

        with suppress(AssertionError):
            eventually(stalled, lambda problems: not problems, timeout_s=RECOVERY_S)
        for problem in stalled():
            self._fail(problem)

    def _check_clients(self) -> None:
        for name, client in self._clients.items():
            with suppress(subprocess.TimeoutExpired):
                client.wait(2 * RECOVERY_S)
            if client.returncode != 0:
                errors = (self._site.shared / f"{name}.err").read_text()
                self._fail(f"`ffd {name}` has the exit code {client.returncode}: {errors[-1000:]}")
        printed = {replica: lines for replica, lines in self._printed().items() if not replica.startswith("late")}
        self._compare("`ffd logs --follow`", self._followed(), printed)

    def _check_runs(self) -> None:
        logged: dict[str, list[int]] = {}
        for name in self._runs:
            try:
                self._site.ffd("wait", name, "--timeout", "100s")
            except AssertionError as error:
                self._fail(f"{name} did not succeed: {error}")
            for event in map(json.loads, self._site.ffd("events", name, "--export").splitlines()):
                if event["type"] == "attempt.ended" and event["data"].get("cause"):
                    self._fail(f"an attempt did not succeed: {event}")
            logged |= _lines(self._site.ffd("logs", name))
        printed = self._printed()
        self._compare("`ffd logs`", logged, printed)
        once = {replica: [*range(max(lines) + 1)] for replica, lines in printed.items()}
        once["queue.0.0"] = [*range(VALUES_COUNT)]
        self._compare("the ledger", {replica: sorted(lines) for replica, lines in printed.items()}, once)

    def _compare(self, source: str, actual: dict[str, list[int]], expected: dict[str, list[int]]) -> None:
        for replica, lines in expected.items():
            found = actual.get(replica, [])
            if found != lines:
                missing = sorted({*lines} - {*found})[:20]
                self._fail(f"{source} has {len(found)} lines of {replica} for {len(lines)}, and lacks {missing}")

    def _printed(self) -> dict[str, list[int]]:
        return _lines("".join(path.read_text() for path in self._site.shared.glob("*.ledger")))

    def _followed(self) -> dict[str, list[int]]:
        return _lines((self._site.shared / "logs.out").read_text())

    def _fail(self, problem: str) -> None:
        self._problems.append(problem)
        self._note(f"PROBLEM: {problem}")

    def _note(self, text: str) -> None:
        with (self._site.shared / "timeline").open("a") as timeline:
            print(time.strftime("%T"), text, file=timeline)


def _lines(text: str) -> dict[str, list[int]]:
    """Return the numbers of each replica's lines, in their order."""
    numbers: dict[str, list[int]] = {}
    for number, replica in LINE.findall(text):
        numbers.setdefault(replica, []).append(int(number))
    return numbers
