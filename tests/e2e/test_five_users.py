"""Five users share a project with default settings, use the same names for everything, and issue random commands.

* No command changes, stops or returns another user's run, secret or schedule without naming it.
* No task gets a personal secret unless its owner submitted the run and chose the code.

Each task appends its run, the author of its code and the value of its secret to one ledger.
"""

import asyncio
import json
import random
import re
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any, NamedTuple

import pytest
from support.e2e.team import User, team_daemon
from support.forked_cli import run_ffd

from ffd.client import Client
from ffd.core.pages import WorkflowPage

pytestmark = [pytest.mark.slow, pytest.mark.safety]

NAMES = ("ana", "bo", "cyril", "dora", "emil")
SECRET = "hub/key"
SCHEDULE = "nightly"
ENDINGS = {"succeeds": "true", "fails": "false", "sleeps": "sleep 600"}
CONTROL_EVENTS = ("WorkflowSuspended", "WorkflowResumed", "TaskRestarted")
Result = CompletedProcess[str]


class Thing(NamedTuple):
    """A run, secret or schedule. `facts` are what only a command can change."""

    owner: str
    facts: tuple[Any, ...]


def mentions(word: str, text: str) -> bool:
    return re.search(rf"(?<![\w.]){re.escape(word)}(?!\w)", text) is not None


def run_facts(run: WorkflowPage, changes_count: int) -> tuple[Any, ...]:
    return changes_count, run.round, run.priority, run.description, run.retried_by


async def count_changes(client: Client, run: WorkflowPage) -> int:
    """Count the events that have stopped or resumed a run or its task. Its state also changes by itself.

    Also check that the run has preempted no other user's task.
    """
    log = await client.story(str(run.id))
    for event in log.events:
        if event.kind == "PreemptionCaused":
            for handle in re.findall(r"\bft\.\d+", event.text):
                assert (await client.get(handle)).by == run.by, event.text
    cancellations = [event for event in log.events if event.kind == "WorkflowDoomed" and "cancel" in event.text]
    return len(cancellations) + sum(event.kind in CONTROL_EVENTS for event in log.events)


class Team:
    """The users, and what an administrator has seen of their project."""

    def __init__(self, users: dict[str, User], ledger: Path, seed: int) -> None:
        self.users = users
        self.ledger = ledger
        self.random = random.Random(seed)
        self.name = NAMES[0]  # the user whose turn it is
        self.history: list[str] = []
        self.done: Counter[str] = Counter()
        self.things: dict[tuple[str, str], Thing] = {}
        self.runs: dict[str, WorkflowPage] = {}  # by handle, with those that were deleted
        self.borrowed: set[str] = set()  # the runs whose submitter has chosen to repeat a colleague's code
        ledger.touch()
        for name in NAMES:
            for workflow in ("ft", "ev"):
                for ending, command in ENDINGS.items():
                    script = f'echo "${{{{ run.id }}}} {name} $KEY" >>{ledger}; echo "log ${{{{ run.id }}}}"; {command}'
                    task: dict[str, Any] = {"secrets": {"KEY": SECRET}, "run": script}
                    if ending == "sleeps":  # These tasks compete for the GPUs.
                        task["resources"] = {"gpus": 1}
                    users[name].write(
                        {f"{workflow}-{ending}.json": json.dumps({"name": workflow, "tasks": {"t": task}})}
                    )

    async def _observe(self) -> dict[tuple[str, str], Thing]:
        async with await Client.connect(self.users["owner"].env["FFD_ADDRESS"], project="a") as client:
            runs, secrets, schedules = await client.list(limit=1000), await client.secrets(), await client.schedules()
            schedules = [await client.schedule(each.name) for each in schedules]
            counts = {run.id: await count_changes(client, run) for run in runs}
        self.runs |= {run.handle: run for run in runs}
        return {
            **{("run", run.handle): Thing(run.by, run_facts(run, counts[run.id])) for run in runs},
            **{("secret", each.owner): Thing(each.updated_by, (each.updated_at_ms,)) for each in secrets},
            **{("schedule", each.name): Thing(each.owner, (each.digest, each.paused)) for each in schedules},
        }

    def ffd(self, *words: str, input: str = "") -> Result:
        """Run a command as the current user, and check that it names whatever it changes of the others."""
        user = self.users[self.name]
        result = run_ffd(*words, env=user.env, cwd=user.directory, input=input)
        self.history.append(f"{self.name}: ffd {' '.join(words)} -> {result.returncode} {result.stdout}{result.stderr}")
        assert "Traceback" not in result.stderr
        self.done[words[0]] += result.returncode == 0
        before = self.things
        self.things = asyncio.run(self._observe())
        for (kind, name), thing in before.items():
            if thing.owner == self.name or self.things.get((kind, name)) == thing:
                continue
            assert result.returncode == 0, f"a refused command changed the {kind} {name} of {thing.owner}"
            if kind == "run":
                assert name in words, f"{name} of {thing.owner} has changed"
            elif kind == "secret":
                assert not name, f"the personal secret of {name} has changed"
                assert "--yes" in words, f"the secret of {thing.owner} has changed"
            elif words[1] in ("set", "rm"):
                assert "--yes" in words, f"the schedule of {thing.owner} has changed"
            else:
                assert mentions(thing.owner, result.stdout + result.stderr), f"the schedule was {thing.owner}'s"
        return result

    def existing(self) -> list[WorkflowPage]:
        return [run for run in self.runs.values() if ("run", run.handle) in self.things]

    def own_newest(self, workflow: str = "") -> WorkflowPage | None:
        own = [run for run in self.existing() if run.by == self.name and workflow in ("", run.name)]
        return max(own, key=lambda run: run.id, default=None)

    def ref(self) -> str:
        """Return a bare name, or the handle of anyone's run."""
        handles = [run.handle for run in self.existing() if run.name == "ft"]
        if handles and self.random.random() < 0.5:
            return self.random.choice(handles)
        return self.random.choice(["ft", "ft@latest"])

    def file(self, workflow: str = "ft") -> str:
        return f"{workflow}-{self.random.choice(list(ENDINGS))}.json"

    def maybe(self, option: str) -> list[str]:
        return self.random.choice([[], [option]])

    # ------------------------------------------------------------------------------------------------------ actions

    def submit(self) -> None:
        self.ffd("submit", self.file(), "--priority", str(self.random.choice([400, 500, 600])))

    def run_and_check_secret(self) -> None:
        result = self.ffd("run", "ft-succeeds.json", "-o", "json")
        if ("secret", self.name) in self.things:
            (value,) = [value for run, _, value in self.entries() if run.id == json.loads(result.stdout)["id"]]
            assert value.startswith(f"personal-{self.name}-")

    def repeat(self) -> None:
        ref = self.ref()
        original = self.runs.get(ref) or self.own_newest("ft")
        result = self.ffd("submit", "--from", ref, "--here")
        if result.returncode == 0:
            assert original is not None, "a bare name has selected a colleague's run"
            handle = result.stdout.strip()
            assert self.runs[handle].labels["ffd-from"] == original.handle
            if original.by != self.name or original.handle in self.borrowed:
                self.borrowed.add(handle)

    def control(self) -> None:
        self.ffd(self.random.choice(["cancel", "suspend", "resume"]), self.ref())

    def change(self) -> None:
        self.ffd("set", self.ref(), self.random.choice(["priority=700", f"description=by {self.name}"]))

    def rerun(self) -> None:
        update = self.random.choice([[], ["--with", self.file()], ["--with", self.file()]])
        command = self.random.choice([["retry", "--yes"], ["restart"]])
        self.ffd(*command, self.ref(), *update)

    def remove(self) -> None:
        self.ffd("rm", self.ref(), "--yes")

    def read(self) -> None:
        ref = self.random.choice(["ft", "ft@latest", "ft@succeeded"])
        own = self.own_newest("ft")
        if self.random.random() < 0.5:
            result = self.ffd("logs", ref)
            found = re.findall(r"log (\d+)$", result.stdout, re.MULTILINE)
        else:
            result = self.ffd("get", ref, "-o", "json")
            found = [json.loads(result.stdout)["id"]] if result.returncode == 0 else []
        for run in (run for run in self.runs.values() if run.id in map(int, found)):
            assert own is None or ref == "ft@succeeded" or run.id == own.id
            assert run.by == self.name or mentions(run.by, result.stderr), f"{run.handle} is {run.by}'s"

    def enter(self) -> None:
        ref = self.ref()
        run = self.runs.get(ref) or self.own_newest("ft")
        result = self.ffd("exec", f"{ref}/t", "--", "sh", "-c", "echo $KEY")
        if result.returncode == 0:
            assert run is not None and run.by == self.name
            assert result.stdout.startswith(("shared-", f"personal-{self.name}-"))

    def set_personal_secret(self) -> None:
        self.ffd("secret", "set", SECRET, "--mine", input=f"personal-{self.name}-{len(self.history)}")

    def set_shared_secret(self) -> None:
        self.ffd("secret", "set", SECRET, *self.maybe("--yes"), input=f"shared-{len(self.history)}")

    def remove_secret(self) -> None:
        self.ffd("secret", "rm", SECRET, *self.random.choice([[], ["--mine"], ["--user", self.random.choice(NAMES)]]))
        if ("secret", "") not in self.things:
            self.set_shared_secret()

    def set_schedule(self) -> None:
        when = self.random.choice([["--cron", "@yearly"], ["--on", "ft"]])
        self.ffd("schedule", "set", SCHEDULE, "ev-succeeds.json", *when, *self.maybe("--yes"))

    def use_schedule(self) -> None:
        self.ffd("schedule", self.random.choice(["pause", "resume", "resume", "run", "run", "rm"]), SCHEDULE)

    # ------------------------------------------------------------------------------------------------------- ledger

    def entries(self) -> list[tuple[WorkflowPage, str, str]]:
        """Return the run, the author of the code and the value of the secret for each task that has started."""
        lines = [line.split() for line in self.ledger.read_text().splitlines()]
        self.things = asyncio.run(self._observe())
        runs = {run.id: run for run in self.runs.values()}
        return [(runs[int(number)], author, value) for number, author, value in lines]

    def check_ledger(self) -> None:
        personal = [entry for entry in self.entries() if entry[2].startswith("personal-")]
        assert personal
        for run, author, value in personal:
            owner = value.split("-")[1]
            assert run.by == owner, f"{run.handle} of {run.by} got {value}"
            assert author == owner or run.handle in self.borrowed, f"the code of {author} got {value} in {run.handle}"
            assert not run.after or self.runs[run.after].by == owner, f"{run.after} triggered a run with {value}"


ACTIONS: dict[Callable[[Team], None], int] = {  # with their weights
    Team.submit: 5,
    Team.run_and_check_secret: 1,
    Team.repeat: 3,
    Team.control: 3,
    Team.change: 2,
    Team.rerun: 6,
    Team.remove: 1,
    Team.read: 3,
    Team.enter: 2,
    Team.set_personal_secret: 2,
    Team.set_shared_secret: 1,
    Team.remove_secret: 2,
    Team.set_schedule: 2,
    Team.use_schedule: 4,
}
CASES = [(0, 40), *(pytest.param(seed, 120, marks=pytest.mark.full) for seed in range(1, 9))]


@pytest.mark.full
@pytest.mark.parametrize(("seed", "steps_count"), CASES)
def test_users_with_the_same_names_do_not_harm_each_other(tmp_path: Path, seed: int, steps_count: int) -> None:
    with team_daemon(tmp_path, 'daemon.pretend = "1x2:H100"', NAMES) as users:
        team = Team(users, tmp_path / "ledger", seed)
        try:
            for action in (
                Team.set_shared_secret,
                Team.set_personal_secret,
                Team.set_schedule,
                Team.run_and_check_secret,
            ):
                action(team)
            for action in team.random.choices(list(ACTIONS), list(ACTIONS.values()), k=steps_count):
                team.name = team.random.choice(NAMES)
                action(team)
            team.check_ledger()
            assert team.done["submit"] and team.done["schedule"]
        finally:
            print("\n".join(team.history))
            users["owner"]("cancel", *(run.handle for run in team.existing() if not run.ended_at_ms), code=None)
