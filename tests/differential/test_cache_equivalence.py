"""After any edits, a run with the cache gives the same outputs as a run with `--no-cache`."""

from random import Random

import pytest
from support import effort
from support.differential.random_workflows import Options, random_project

pytestmark = pytest.mark.slow

ROUNDS = 3
FIXED_SEEDS = (1, 7, 12, 13, 14)  # each of these fails with release d9722ce


@pytest.mark.full
@effort.each_seed(FIXED_SEEDS, fresh=15)
def test_a_cached_run_equals_an_uncached_run(runner, tmp_path, seed):
    rng = Random(seed)
    project = random_project(rng)
    runner.run(project, tmp_path / "cached")
    reused_count = 0
    for _ in range(ROUNDS):
        for _ in range(rng.randint(1, 2)):
            project.edit(rng)
        cached = runner.submit(project, tmp_path / "cached")
        expected = runner.run(project, tmp_path / "uncached", no_cache=True)
        assert expected.state == "succeeded", expected.causes
        actual = runner.results(cached)
        assert actual.tasks == expected.tasks, actual.causes
        reused_count += actual.reused_count
    assert reused_count or seed not in FIXED_SEEDS, "a cache that never hits would pass the comparison"


@effort.each_seed((2, 15), fresh=8)
def test_a_cached_step_sees_the_new_file_of_a_step_that_it_needs(runner, tmp_path, seed):
    project = random_project(Random(seed), Options(beside=1, cache=0.5, sdk=0))
    runner.run(project, tmp_path / "cached")
    for step in project.steps():
        if not step.cache:
            step.version += 1
    expected = runner.run(project, tmp_path / "uncached", no_cache=True)
    assert expected.state == "succeeded", expected.causes
    assert runner.run(project, tmp_path / "cached").tasks == expected.tasks
