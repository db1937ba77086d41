"""A workflow that runs through `use` gives the outputs that it gives alone.

The parent uses the workflow once, twice or in a sweep. It may pass a param from a task's output, and may fail after
the workflow has ended. The workflow writes its artifacts to `$FFD_RUN_DIR` under fixed names, may fail, and may have
`finally` tasks that record `run.state`.
"""

import json
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

import pytest
from support import effort
from support.differential.random_workflows import MAIN_FILE, PARAM_VALUES, Options, Project, Step, Use, random_project

pytestmark = pytest.mark.slow

FIXED_SEEDS = range(8)
USED_FILE = "used.yaml"


@dataclass
class Parent(Project):
    """A project whose workflow is used by a parent workflow with the given `tasks`."""

    tasks: dict[str, Any] = field(default_factory=dict)

    def documents(self) -> dict[str, str]:
        documents = super().documents()
        outputs = {"b": "${{ tasks.pick.outputs.b }}"}
        parent = json.dumps({"name": "parent", "fail_fast": False, "tasks": self.tasks, "outputs": outputs})
        return documents | {USED_FILE: documents[MAIN_FILE], MAIN_FILE: parent}


def random_child(rng: Random) -> Project:
    project = random_project(rng, Options(places=("run_dir",), cache=0.3, finals=True, steps=(2, 4)))
    project.main.fail_fast = False  # Otherwise, timing decides which tasks a failure cancels.
    for step in project.main.steps.values():
        if isinstance(step, Use):
            step.is_sweep = True  # A single use would write the same artifact names to its parent's directory.
            for inner in step.workflow.steps.values():
                assert isinstance(inner, Step)
                inner.config = ""  # Its name would not include the tag of the outer copy.
    for step in project.steps():
        step.broken = rng.random() < 0.08
    return project


def random_parent(rng: Random, child: Project) -> tuple[Parent, dict[str, dict[str, Any]]]:
    """Return a parent for the workflow, and the params of each copy, keyed by the prefix of its task names."""
    shape = rng.choice(["once", "twice", "sweep", "sweep"])
    shared = child.given | {"b": rng.choice(PARAM_VALUES["b"])}
    values = PARAM_VALUES["a"][: 1 if shape == "once" else 2]
    tasks: dict[str, Any] = {"pick": {"run": f'echo b={shared["b"]} >> "$FFD_OUTPUT"', "outputs": {"b": "string"}}}
    arguments = shared | rng.choice([{}, {"b": "${{ tasks.pick.outputs.b }}"}])

    def use(value: str) -> dict[str, Any]:
        return {"use": USED_FILE, "with": arguments | {"a": value, "tag": value}}

    if shape == "sweep":
        uses = {"sub": use("${{ item }}") | {"foreach": values}}
        if len(child.main.steps) % 2:
            uses["sub"] |= {"foreach": f'tasks.pick.outputs.b == "" ? [] : {json.dumps(values)}', "max_parallel": 1}
    else:
        uses = {f"sub_{index}": use(value) for index, value in enumerate(values)}
    tasks |= uses | {"after": {"needs": dict.fromkeys(uses, "done"), "run": rng.choice(["true", "false"])}}
    copies = {f"sub_{index}__": shared | {"a": value, "tag": value} for index, value in enumerate(values)}
    return Parent(child.main, child.sources, tasks=tasks), copies


@pytest.mark.ci_cases(3)
@effort.each_seed(FIXED_SEEDS, fresh=25)
def test_a_used_workflow_equals_the_workflow_alone(runner, tmp_path, seed):
    rng = Random(seed)
    child = random_child(rng)
    parent, copies = random_parent(rng, child)
    running = runner.submit(parent, tmp_path / "used")
    alone = {prefix: runner.run(replace(child, given=params), tmp_path / prefix) for prefix, params in copies.items()}
    used = runner.results(running)
    for prefix, expected in alone.items():
        actual = {name.removeprefix(prefix): task for name, task in used.tasks.items() if name.startswith(prefix)}
        assert actual == expected.tasks, used.causes
    states = {state for name, (state, _) in used.tasks.items() if name.startswith("sub") and "__" not in name}
    assert ("failed" in states) == any(results.state == "failed" for results in alone.values())

    expected_results = used.tasks["pick"][1] if used.state == "succeeded" else {}
    assert runner.portal.call(runner.client.get, running).results == expected_results
    if "sub" in parent.tasks:
        items = runner.portal.call(runner.client.items, running, "sub")
        assert {item.task_prefix: item.values["item"] for item in items} == {
            prefix: params["a"] for prefix, params in copies.items()
        }
        for item in items:
            states = [state for state, _ in alone[item.task_prefix].tasks.values()]
            assert item.state != "failed" or "failed" in states
