"""A failed run that is continued by `ffd retry --with` gives the same outputs as a fresh run of the new file."""

from random import Random

import pytest
from support import effort
from support.differential.random_workflows import EDIT_KINDS, FIXED_FILE, Options, Step, random_project

pytestmark = pytest.mark.slow

FIXED_SEEDS = (0, 2, 7, 12, 15, 24)  # each of these fails with release d9722ce


@pytest.mark.ci_cases(1)
@effort.each_seed(FIXED_SEEDS, fresh=25)
def test_a_retry_with_an_updated_file_equals_a_fresh_run(runner, tmp_path, seed):
    rng = Random(seed)
    project = random_project(rng, Options(places=("directory", "run_dir"), sdk=0.4))
    last = list(project.main.steps.values())[-1]
    assert isinstance(last, Step)
    broken = [last, *(step for step in project.steps() if rng.random() < 0.1)]  # the last step always runs
    for step in broken:
        step.broken = True
    workflow = runner.submit(project, tmp_path / "retried")
    assert runner.results(workflow).state == "failed"

    for step in broken:
        step.broken = rng.random() < 0.5  # some steps are fixed in the workflow file, and the others outside it
    project.sources[FIXED_FILE] = ""
    params = {}
    for kinds in (EDIT_KINDS, EDIT_KINDS, ["given", "source"], ["source"]):  # most of these leave the file unchanged
        params |= project.edit(rng, kinds)
    runner.retry_with(workflow, project, tmp_path / "retried", params)
    expected = runner.run(project, tmp_path / "fresh", no_cache=True)
    assert expected.state == "succeeded", expected.causes
    actual = runner.results(workflow)
    assert actual.tasks == expected.tasks, actual.causes
