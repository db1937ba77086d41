"""Test that two overlapping runs in one directory each give the outputs that they give alone, or fail clearly."""

import copy
from pathlib import Path
from random import Random

import pytest
from support import effort
from support.differential.random_workflows import Options, Project, Step, random_project
from support.differential.workflow_runner import Results, Runner

from ffd.client.code_client import with_snapshot
from ffd.protocol.shapes import Submission

pytestmark = pytest.mark.slow


def two_runs(rng: Random, places: tuple[str, ...]) -> tuple[Project, Project]:
    """Generate a project, and the same project with other params. All `files` entries have the same name."""
    first = random_project(rng, Options(places=places, cache=0.4, shared_files=True))
    for step in first.steps():
        step.behind = ""  # ffd cannot know about a file that a script reads by a literal path
        step.params = step.params or ("a",)
    second = copy.deepcopy(first)
    first.given |= {"a": "a1", "b": "b1"}
    second.given |= {"a": "a2", "b": rng.choice(["b1", "b2"])}
    return first, second


def run_overlapping(runner: Runner, first: Project, second: Project, directory: Path, gate: str) -> list[Results]:
    """Run both projects at once. If `gate` names a task, pause the first run there until the second one has ended."""
    if gate:
        first = copy.deepcopy(first)
        first.main.steps[gate].approve = True
    handle = runner.submit(first, directory)
    if gate:
        runner.wait_for_task(handle, gate, "unapproved")
    results = runner.run(second, directory)
    if gate:
        runner.approve(handle, gate)
    return [runner.results(handle), results]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("places", [("directory",), ("per_run", "run_dir")], ids=["shared paths", "own paths"])
@effort.each_seed((8, 14), fresh=6)
def test_overlapping_runs_equal_separate_runs(
    runner: Runner, tmp_path: Path, seed: int, places: tuple[str, ...]
) -> None:
    rng = Random(seed)
    projects = two_runs(rng, places)
    alone = [runner.run(project, tmp_path / f"alone-{index}") for index, project in enumerate(projects)]
    assert [results.state for results in alone] == ["succeeded"] * 2, [results.causes for results in alone]
    later = [step for step in projects[0].main.steps.values() if isinstance(step, Step) and step.reads]
    for index, gate in enumerate(["", *([rng.choice(later).name] if later else [])]):
        directory = tmp_path / f"shared-{index}"
        for expected, actual in zip(alone, run_overlapping(runner, *projects, directory, gate), strict=True):
            if actual.state == "succeeded" or "directory" not in places:
                assert actual == expected, actual.causes
                continue
            assert any(f"{directory}/out/" in message for message in actual.causes.values()), actual.causes
            finished = {name: task for name, task in actual.tasks.items() if task[0] == "succeeded"}
            assert finished == {name: expected.tasks[name] for name in finished}


@effort.each_seed((8,), fresh=6)
def test_a_run_after_another_equals_a_separate_run_even_with_shared_paths(
    runner: Runner, tmp_path: Path, seed: int
) -> None:
    first, second = two_runs(Random(seed), ("directory",))
    alone = [runner.run(project, tmp_path / f"alone-{index}") for index, project in enumerate((first, second))]
    earlier = runner.submit(first, tmp_path / "shared")
    later = runner.submit(second, tmp_path / "shared", after=earlier)
    assert [runner.results(earlier), runner.results(later)] == alone


WRITER = b"""
name: write
params: {value: 0}
tasks: {t: {run: 'echo value=${{ params.value }} > model'}}
"""
READER = b"""
name: read
tasks:
  expression: {cache: true, outputs: {value: int}, run: 'cat "${{ run.after_dir }}/model" > "$FFD_OUTPUT"'}
  variable: {cache: true, outputs: {value: int}, run: 'cat "$FFD_AFTER_DIR/model" > "$FFD_OUTPUT"'}
"""


def test_a_cached_reader_of_the_earlier_directory_equals_an_uncached_one(runner: Runner, tmp_path: Path) -> None:
    def submit(source: bytes, as_snapshot: bool = False, **options: object) -> str:
        submission = Submission(source=source, filename="w.yaml", base_dir=str(tmp_path), project="after", **options)
        if as_snapshot:
            submission, _ = runner.portal.call(with_snapshot, runner.client, submission, str(tmp_path))
        return str(runner.portal.call(runner.client.submit_one, submission).workflow)

    for value, as_snapshot in enumerate((False, False, True, True)):
        earlier = submit(WRITER, as_snapshot, params={"value": value})
        first, repeated, uncached = (
            runner.results(submit(READER, after=earlier, no_cache=no_cache)) for no_cache in (False, False, True)
        )
        assert uncached.tasks == dict.fromkeys(("expression", "variable"), ("succeeded", {"value": value}))
        assert first == repeated == uncached
        assert (first.reused_count, repeated.reused_count) == (0, 2)
