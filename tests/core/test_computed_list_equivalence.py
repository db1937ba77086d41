"""Test the one rule of computed lists: a run behaves as if its lists had been given at submission.

Each seed makes a workflow in both forms, and puts both through the same failures, commands and daemon crashes. The fake
cluster also checks the invariants after each step, and compares the rows with a replay of the events at each crash.
"""

import json
from functools import partial
from random import Random
from typing import Any

import pytest
from support import effort

from ffd.compiler.source import compile_source
from ffd.core.commands import Cancel, Restart, Retry
from ffd.core.events import AttemptEnded, AttemptLaunching
from ffd.core.limits import Limits
from ffd.core.model import AttemptId
from ffd.core.spec import Spec
from ffd.errors import FfdError
from ffd.testing.builders import nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

pytestmark = pytest.mark.safety


def expr(source: str) -> str:
    return "${{ " + source + " }}"


def list_of(seed: int, depth: int) -> list[int]:
    random = Random(f"{seed} {depth}")
    return [random.randrange(4) for _ in range(random.choice([0, 1, 2, 2, 3, 3]))]


def steps(random: Random, edit: int) -> dict[str, Any]:
    """Make the innermost sub-workflow."""
    tasks: dict[str, Any] = {}
    for name in "abc"[: random.randint(1, 3)]:
        task = {"command": [name, expr(random.choice(["params.k", "params.mixed", "params.fixed"]))]}
        options = {
            "needs": {random.choice([*tasks, "a"]): random.choice(["success", "success", "not-failed", "done"])},
            "when": "params.k != 1.0",
            "foreach": [1, 2],
            "cache": True,
            "allow_failure": True,
            "checkpoint": {},
            "retry": {"max": 1},
            "env": {"EDIT": str(edit)},
        }
        task |= {key: value for key, value in options.items() if random.random() < (0.8 if key == "needs" else 0.25)}
        if not tasks:
            task.pop("needs", None)
        tasks[name] = task
    tasks["a"]["outputs"] = {"score": "int"}
    return {"tasks": tasks}


def sweep(random: Random, seed: int, depth: int, edit: int, is_computed: bool) -> dict[str, Any]:
    """Make a workflow that fans out over the list of its task `plan`."""
    is_nested = depth == 0 and random.random() < 0.4
    child = sweep(random, seed, 1, edit, is_computed) if is_nested else steps(random, edit)
    child["params"] = {"k": 0.5, "mixed": 0, "fixed": "default"}
    if is_nested:
        child["outputs"] = {"score": expr("tasks.trial.succeeded.outputs.score")}
    elif depth:  # For an undeclared output, the key of the outer `best` covers more tasks if the list is given.
        child["outputs"] = {"score": expr("[tasks.a.outputs.score]")}
    if random.random() < 0.3:
        child["finally"] = {"tidy": {"command": ["tidy", expr("run.state"), expr("params.k")]}}
    arguments = {"k": expr(f"item + {random.choice([0, 0, edit])}"), "fixed": "given"}
    if random.random() < 0.3:
        arguments["mixed"] = expr("tasks.plan.outputs.base + item")
    trial: dict[str, Any] = {"use": child, "with": arguments, "needs": ["plan"], "foreach": list_of(seed, depth)}
    is_given = is_nested and random.random() < 0.3  # a computed list inside a given one
    if is_computed and not is_given:
        trial["foreach"] = "tasks.plan.outputs.ks"
    if random.random() < 0.2 and not is_nested and not depth:
        trial["matrix"] = {"side": ["left", "right"]}
        arguments["fixed"] = expr("matrix.side") + "-" + expr("item")
    elif depth:
        arguments["fixed"] = expr("params.fixed")
    if random.random() < 0.4:
        trial["max_parallel"] = random.randint(1, 2)
    read = ["state", "succeeded.item", "succeeded.outputs.score"]
    tasks = {
        "plan": {"command": ["plan"], "outputs": {"ks": "json", "base": "int"}, "cache": True},
        "trial": trial,
        "best": {"command": ["best", expr("tasks.trial.outputs.score")], "cache": random.random() < 0.5},
        "report": {"needs": {"trial": "done"}, "command": [expr(f"tasks.trial.{each}") for each in read]},
    }
    return {"tasks": tasks}


def spec_of(seed: int, edit: int, is_computed: bool) -> Spec:
    document = sweep(Random(seed), seed, 0, edit, is_computed)
    document["fail_fast"] = seed % 2 == 0
    document["tasks"]["other"] = {"command": ["other", str(edit)]}
    compiled = compile_source(json.dumps(document).encode(), "main.json")
    assert compiled.spec is not None, compiled.faults
    return compiled.spec


def behavior(seed: int, attempt: AttemptId, rank: int) -> Behaviour:
    """Give each attempt a duration of its own, so that no result depends on the order of simultaneous events."""
    random = Random(f"{seed} {attempt}")
    outputs: dict[str, Any] = {}
    if attempt.task.endswith("plan"):
        outputs = {"ks": list_of(seed, attempt.task.count("__")), "base": 10}
    elif attempt.task.endswith("__a"):
        outputs = {"score": random.randrange(100)}
    run_ms = random.randrange(10**6, 10**7) * (4 if attempt.task == "other" else 1)
    return Behaviour(run_ms=run_ms, exit_code=int(random.random() < 0.12), outputs=outputs)


def history(seed: int, is_computed: bool) -> list[Any]:
    """Run the scenario, and return everything that a user could observe."""
    random = Random(seed)
    limits = Limits(portion_count=random.choice([3, 1000]))
    if any(copy.max_parallel for copy in spec_of(seed, 0, is_computed=True).subworkflows):
        limits = Limits()  # Otherwise, the ends of the batches decide which copy asks for a slot first.
    cluster = Cluster(nodes(), partial(behavior, seed), limits=limits)
    observed: list[Any] = []

    def send(command: Any) -> None:
        (answer,) = cluster.send(command)
        observed.append((type(command).__name__, isinstance(answer, FfdError)))

    def disturb(workflow: int, edit: int) -> None:
        for _ in range(3):
            cluster.run(random.randrange(10**7))
            running = sorted(attempt.task for attempt, _, _ in cluster.state.active_attempts())
            if not running:
                break
            action = random.choice(["crash", "crash", "crash", "cancel", "requeue", "restart", "update"])
            if action == "crash":
                cluster.restart()
            elif action == "cancel":
                send(Cancel(workflow=workflow))
            elif action == "requeue":
                send(Retry(workflow=workflow))
            else:
                spec = spec_of(seed, edit, is_computed) if action == "update" else None
                send(Restart(workflow=workflow, task=random.choice(running), spec=spec))
        cluster.run()
        cluster.restart()
        # The tasks for a list that was never computed do not exist, and are otherwise skipped or cancelled.
        observed.append({name: end for name, end in cluster.states(workflow).items() if end in ("succeeded", "failed")})

    send(submit(spec_of(seed, 0, is_computed)))
    disturb(1, 0)
    edit = 0
    for _ in range(2):
        kind = random.choice(["", "", "plan", "trial", "edit"])
        if kind == "edit":
            edit += 1
            send(Retry(workflow=1, mended=spec_of(seed, edit, is_computed), may_lose=True))
        else:
            send(Retry(workflow=1, task=kind, may_lose=True))
        disturb(1, edit)
    send(submit(spec_of(seed, edit, is_computed)))
    disturb(2, edit)
    attempts = []
    for at_ms, event in cluster.event_log:
        if isinstance(event, AttemptLaunching):
            launch = cluster.launch_requests[event.attempt]
            attempts.append((at_ms, event.attempt.label(), repr((launch.argv, launch.env, launch.run_subdir))))
        elif isinstance(event, AttemptEnded):
            attempts.append((at_ms, event.attempt.label(), event.outcome))
    return [*sorted(attempts), *observed]


@pytest.mark.scaled
@pytest.mark.parametrize("seed", effort.seeds([*range(40), 76919042, 17305814, 51833994], fresh=300, quick=4))
def test_a_computed_list_behaves_like_a_given_one(seed: int) -> None:
    assert history(seed, is_computed=True) == history(seed, is_computed=False)
