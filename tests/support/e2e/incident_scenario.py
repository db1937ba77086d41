"""Take a two-node training run through the common incidents on a full cluster, on any runtime with three nodes or more.

The program does not import ffd, and fails when the test orders it to (see `training/incidents.py`). Other jobs are
always pending, and end only when the gang needs a replacement node. A gang that returned to the queue would therefore
never start again.
"""

import json
import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from ffd.core.scheduler.recovery_holds import MAX_HOLDS_IN_A_ROW
from support.e2e.training_scenario import PROGRAMS, SAVE_EVERY
from support.waiting import eventually

SETTINGS = '[scheduling]\nprogress_ms = "400ms"\n'
WAIT_S = 180


@dataclass
class Site:
    """A cluster with a running daemon.

    Attributes:
        run: Runs an `ffd` command.
        crash: Kills the daemon and starts it again.
        shared: A directory that the test and all tasks can write.
        mount: The path of that directory in a task.
        fields: Task fields that request a whole node and mount the directory.
        python: The interpreter for the NumPy program, or "" to run the PyTorch program with torchrun.
        host_of: Returns the machine that a node's name stands for.
    """

    run: Callable[..., CompletedProcess[str]]
    crash: Callable[[], object]
    shared: Path
    mount: str
    fields: dict[str, Any]
    python: str = ""
    host_of: Callable[[str], str] = str

    def ffd(self, *arguments: object) -> str:
        result = self.run(*arguments)
        assert result.returncode == 0, result
        return result.stdout


class Training:
    """One run of the program.

    Attributes:
        number: The current attempt.
        hosts: The machines of that attempt, by rank.
        trained_s: About how long the run has trained, which is how long it may keep its nodes without progress.
        start_s: The longest time that an attempt has taken to its first step.
    """

    def __init__(self, site: Site, name: str, steps: int) -> None:
        self.site, self.name, self.task = site, name, f"{name}/train"
        self.number, self.hosts, self.trained_s, self.start_s = 0, list[str](), 0.0, 0.0
        self.orders, self.file = site.shared / f"{name}-orders", site.shared / name / "flow.json"
        self.orders.mkdir()
        self.orders.chmod(0o777)  # Tasks may run as another user.
        shutil.copytree(PROGRAMS, self.file.parent, ignore=shutil.ignore_patterns("__pycache__"))
        with_numpy = {"gang": 2, "command": [site.python, "incidents.py", "train_numpy.py", str(steps)]}
        with_torch = {"gang": {"replicas": 2, "launcher": "torchrun"}, "run": f"incidents.py train_torch.py {steps}"}
        env = {"ORDERS": f"{site.mount}/{self.orders.name}", "OPENBLAS_NUM_THREADS": "1"}
        train = {
            **site.fields,
            **(with_numpy if site.python else with_torch),
            "env": site.fields.get("env", {}) | env,
            "checkpoint": {"path": "out", "grace": "2s"},
            "retry": {"window": "6h", "backoff": "1s", "max_backoff": "1s"},
            "metrics": {"regex": r"step (?P<step>\d+) lr (?P<lr>\S+)"},
            "timeout": {"idle": "15m", "step": "15s"},
        }
        self.file.write_text(json.dumps({"name": name, "code": ".", "tasks": {"train": train}}))
        site.ffd("submit", self.file)

    def order(self, *orders: str) -> None:
        for order in orders:
            (self.orders / f"{self.number}.{order}").touch()

    def steps(self, number: int) -> list[int]:
        file = self.orders / f"{number}.steps"
        return [*map(int, file.read_text().split())] if file.exists() else []

    def attempt(self) -> dict[str, Any]:
        attempts = json.loads(self.site.ffd("describe", f"{self.task}[0]", "-o", "json"))["item"]["attempts"]
        return next((each for each in attempts if each["attempt"] == self.number), {})

    def wait(self, read: Callable[[], Any]) -> Any:
        return eventually(read, timeout_s=WAIT_S, what=f"attempt {self.number} of {self.task}")

    def next_attempt(self, replaceable: str = "") -> None:
        """Wait for the next attempt, which must have every earlier host except `replaceable`."""
        kept = set(self.hosts) - {replaceable}
        self.number += 1
        self.hosts = [*map(self.site.host_of, self.wait(lambda: self.attempt().get("nodes")))]
        assert kept <= set(self.hosts), (self.number, kept, self.hosts)

    def wait_for_ranks(self) -> None:
        self.wait(lambda: len([*self.orders.glob(f"{self.number}.*.ready")]) == len(self.hosts))

    def train(self, starts_count: int = 0) -> None:
        """Train until ffd has seen a checkpoint, and the run has trained for as long as `starts_count` starts take."""
        began_s = time.monotonic()
        self.order("start")
        self.wait(lambda: self.steps(self.number))
        self.start_s = max(self.start_s, time.monotonic() - began_s)
        self.wait(lambda: len(self.steps(self.number)) > 2 * SAVE_EVERY)
        self.wait(lambda: "its last checkpoint was" in self.site.ffd("why", self.task))
        self.wait(lambda: self.trained_s + time.monotonic() - began_s > starts_count * (self.start_s + 5))
        self.trained_s += time.monotonic() - began_s

    def expect_end(self, kind: str, text: str) -> None:
        self.wait(lambda: self.attempt().get("ended_at_ms"))
        cause = self.attempt()["cause"]
        assert cause["kind"] == kind and text in cause["message"], cause

    def model(self, version: str) -> bytes:
        self.site.ffd("wait", self.name, "--timeout", f"{WAIT_S}s")
        return (self.orders / f"model.{version}").read_bytes()


class OtherJobs:
    """More one-node jobs than the cluster can run. Each runs until its file is deleted."""

    def __init__(self, site: Site) -> None:
        self._directory = site.shared / "jobs"
        self._directory.mkdir()
        self._directory.chmod(0o777)
        script = 'cd "$JOBS"; touch $FFD_ITEM; while [ -e $FFD_ITEM ]; do sleep 0.2; done'
        job = site.fields | {"run": script, "foreach": list(range(20)), "env": {"JOBS": f"{site.mount}/jobs"}}
        (site.shared / "others.json").write_text(json.dumps({"name": "others", "tasks": {"job": job}}))
        site.ffd("submit", site.shared / "others.json", "--project", "others")
        eventually(lambda: any(self._directory.iterdir()), timeout_s=WAIT_S)

    def end_running(self) -> None:
        for file in list(self._directory.iterdir()):
            file.unlink()


def check_incidents(site: Site) -> None:
    run = Training(site, "llm", steps=10**6)
    try:
        _disturb(site, run)
        model = run.model("new")
    except BaseException as error:
        views = (("why", run.task), ("describe", run.task), ("nodes",), ("logs", run.task, "--tail", "60"))
        error.add_note("\n".join(site.run(*view).stdout for view in views))
        raise
    finally:
        for command in ("cancel", "wait"):
            site.run(command, "llm")
            site.run(command, "others", "--project", "others")

    trained = [steps for number in range(1, run.number + 1) if (steps := run.steps(number))]
    for before, after in pairwise(trained):
        assert before[-1] - SAVE_EVERY <= after[0] <= before[-1] + 1
    undisturbed = Training(site, "undisturbed", steps=trained[-1][-1] + 1)
    undisturbed.next_attempt()
    undisturbed.order("hurry", "start")
    assert model == undisturbed.model("old")


def _disturb(site: Site, run: Training) -> None:
    run.next_attempt()
    others = OtherJobs(site)
    run.train()

    # After an ECC error, the gang leaves the node at once.
    faulty = run.hosts[1]
    run.order("ecc.1")
    run.expect_end("gpu-error", "uncorrectable ECC error")
    others.end_running()
    run.next_attempt(replaceable=faulty)
    assert faulty not in run.hosts
    run.train()

    run.order("hang.1")
    run.expect_end("timeout", "no new step")
    run.next_attempt()
    run.train()

    # The attempt survives a crash of the daemon, so it is the restart that ends it.
    site.crash()
    program = run.file.with_name("incidents.py")
    program.write_text(program.read_text().replace('VERSION = "old"', 'VERSION = "new"'))
    site.ffd("restart", run.task, "--with", run.file)
    run.expect_end("preempted", "restarted by")
    run.next_attempt()
    run.train(starts_count=4)

    # One node fails every attempt with an ordinary error. No node becomes free before the second failure.
    faulty, first = run.hosts[1], run.number
    while faulty in run.hosts:
        assert run.number < first + 5, f"the gang does not leave {faulty}"
        run.order(f"broken.{run.hosts.index(faulty)}", "start")
        run.expect_end("error", "illegal memory access")
        if run.number > first:
            others.end_running()
        run.next_attempt(replaceable=faulty)
    run.train()

    # The outage outlasts the holds that a gang without progress would get.
    for _ in range(MAX_HOLDS_IN_A_ROW + 1):
        run.wait_for_ranks()  # A rank that always failed before the other had started would look like a broken node.
        run.order("outage", "start")
        run.expect_end("error", "Stale file handle")
        run.next_attempt()
    run.order("finish", "start")
