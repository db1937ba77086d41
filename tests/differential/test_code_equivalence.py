"""After any edits, a cached run from a code snapshot gives the same outputs as an uncached run in the directory."""

from random import Random

import pytest
from support import effort
from support.differential.random_workflows import EDIT_KINDS, PARAM_VALUES, Options, random_project

pytestmark = pytest.mark.slow

ROUNDS = 2


@pytest.mark.full
@effort.each_seed([1], fresh=6)
def test_a_cached_run_from_a_snapshot_equals_a_run_in_the_directory(runner, tmp_path, seed):
    rng = Random(seed)
    project = random_project(rng, Options(places=("run_dir",), sdk=0, steps=(3, 4)))
    runner.results(runner.submit(project, tmp_path / "sent", as_snapshot=True))
    for _ in range(ROUNDS):
        project.edit(rng, EDIT_KINDS)
        project.edit(rng, ["source"])
        sent = runner.submit(project, tmp_path / "sent", as_snapshot=True)
        for name in project.sources:  # later edits must not reach the tasks
            (tmp_path / "sent" / name).write_text("exit 1\n")
        expected = runner.run(project, tmp_path / "direct", no_cache=True)
        assert expected.state == "succeeded", expected.causes
        actual = runner.results(sent)
        assert actual.tasks == expected.tasks, actual.causes


@effort.each_seed([2], fresh=4)
def test_versioned_steps_survive_an_edit_of_the_snapshot_and_follow_their_params(runner, tmp_path, seed):
    project = random_project(Random(seed), Options(places=("",), sdk=0, cache=1, steps=(3, 4)))
    for step in project.steps():
        step.cache = "auto"
        step.params = ("a", "b")
    runner.results(runner.submit(project, tmp_path / "sent", as_snapshot=True))
    project.sources["unrelated.txt"] = "new"
    assert runner.results(runner.submit(project, tmp_path / "sent", as_snapshot=True)).reused_count

    project.given["b"] = next(value for value in PARAM_VALUES["b"] if value != project.main.defaults["b"])
    sent = runner.submit(project, tmp_path / "sent", as_snapshot=True)
    assert runner.results(sent).tasks == runner.run(project, tmp_path / "direct", no_cache=True).tasks
