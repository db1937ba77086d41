"""Check that a repeat gives the result of the original files with the new parameters, or is refused.

Each seed writes a random project, runs it, and then changes every file and publishes a newer package. Each task
appends what it saw to its predecessor's text, so the test can compute the expected result without ffd.
"""

import json
import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.e2e.team import User, team_daemon
from support.effort import each_seed
from support.python_envs.tiny_wheels import publish

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.safety]

NAMES = ("a", "b", "c")
REFUSALS = ("ffd has no copy of those files", "would resume from the checkpoints")


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("repeats")


@pytest.fixture(scope="module")
def users(home: Path) -> Iterator[dict[str, User]]:
    with team_daemon(home, f'python.index_url = "{publish(home / "index", "low", "1.0")}"\n') as users:
        yield users


class Project:
    """A chain of tasks. Each reads a parameter and a file, and may use a package, a sub-workflow or checkpoints."""

    def __init__(self, seed: int, shared: Path) -> None:
        draw = random.Random(seed)
        self.name = f"w{seed}"
        self.package = f"package{seed}"
        self.shared = shared
        self.has_code = draw.random() < 0.85
        self.checkpoint = draw.choice(["", "", "", "same", "${{ params.a }}", "${{ run.id }}"])
        self.steps = [
            {
                "param": draw.choice(NAMES),
                "python": draw.random() < 0.4,
                "cache": draw.random() < 0.5,
                "is_sub_workflow": draw.random() < 0.3,
            }
            for _ in range(draw.randint(1, 3))
        ]

    def files(self, version: int) -> dict[str, str]:
        files = {"requirements.txt": self.package, "word": f"file{version}"}
        tasks = {"start": {"run": "echo text=start >> $FFD_OUTPUT", "outputs": {"text": "string"}}}
        if self.checkpoint:
            count = "mkdir -p $FFD_CHECKPOINT_DIR; cd $FFD_CHECKPOINT_DIR; printf start >> steps"
            tasks["start"]["run"] = f"{count}; echo text=$(cat steps) >> $FFD_OUTPUT"
            tasks["start"]["checkpoint"] = {"path": f"{self.shared}/{self.checkpoint}"}
        previous = "start"
        for index, step in enumerate(self.steps):
            inputs = {
                "before": f"${{{{ tasks.{previous}.outputs.text }}}}",
                "value": f"${{{{ params.{step['param']} }}}}",
            }
            previous = f"t{index}"
            if not step["is_sub_workflow"]:
                tasks[previous] = self._task(step, version, **inputs)
                continue
            inner = self._task(step, version, "${{ params.before }}", "${{ params.value }}")
            params = {"before": {"type": "string"}, "value": {"type": "int"}}
            outputs = {"text": "${{ tasks.inner.outputs.text }}"}
            files[f"sub/{previous}.json"] = json.dumps(
                {"params": params, "tasks": {"inner": inner}, "outputs": outputs}
            )
            tasks[previous] = {"use": f"./sub/{previous}.json", "with": inputs}
        workflow = {
            "name": self.name,
            **({"code": "."} if self.has_code else {}),
            "params": {name: {"type": "int", "default": version} for name in NAMES},
            "tasks": tasks,
            "outputs": {"text": f"${{{{ tasks.{previous}.outputs.text }}}}"},
        }
        return {**files, "w.json": json.dumps(workflow)}

    def _task(self, step: dict, version: int, before: str, value: str) -> dict:
        package = f"$(python -c 'import {self.package} as p; print(p.VERSION)')" if step["python"] else ""
        task = {"run": f'echo "text={before}/yaml{version},{value},$(cat word),{package}" >> $FFD_OUTPUT'}
        if step["python"]:
            task["python"] = {"requirements": [self.package]}
        return {**task, "cache": step["cache"], "outputs": {"text": "string"}}

    def expected(self, given: dict[str, int]) -> str:
        parts = [f"yaml1,{given.get(step['param'], 1)},file1,{'1.0' * step['python']}" for step in self.steps]
        return "/".join(["start", *parts])


def param_options(given: dict[str, int]) -> list[str]:
    return [f"--param={name}={value}" for name, value in given.items()]


@pytest.mark.ci_cases(1)
@each_seed(range(4), fresh=40)
def test_a_repeat_equals_the_original_files_with_new_parameters(
    seed: int, users: dict[str, User], home: Path, tmp_path: Path
) -> None:
    draw = random.Random(-seed)
    project = Project(seed, tmp_path / "shared")
    owner, colleague = users["owner"].at(tmp_path / "project"), users["bo"].at(tmp_path / "empty")
    publish(home / "index", project.package, "1.0")
    owner.write(project.files(1))
    given = {name: draw.randint(2, 4) for name in draw.sample(NAMES, draw.randint(0, 3))}
    first = owner.run("w.json", *param_options(given))
    assert first["results"] == {"text": project.expected(given)}

    owner.write(project.files(2))
    publish(home / "index", project.package, "2.0")
    if project.checkpoint in ("", "${{ run.id }}"):
        owner.run("w.json", "--no-cache")  # The project's shared lock and cached results are now the newer ones.

    runs = {first["handle"]: given}
    used_places = {given.get("a", 1)}
    for _ in range(3):
        original = draw.choice(list(runs))
        changes = {name: draw.randint(1, 6) for name in draw.sample(NAMES, draw.randint(0, 2))}
        params = runs[original] | changes
        options = ["--from", original, *param_options(changes), *draw.choice([[], ["--no-cache"]])]
        is_place_used = project.checkpoint == "same" or (
            "params" in project.checkpoint and params.get("a", 1) in used_places
        )
        if is_place_used or not project.has_code:
            assert REFUSALS[project.has_code] in colleague.refused(*options)
            continue
        repeat = colleague.run(*options)
        assert repeat["results"] == {"text": project.expected(params)}, repeat["said"]
        runs[repeat["handle"]] = params
        used_places.add(params.get("a", 1))
