"""After any edits, a run with the cache gives the same outputs as a run with `--no-cache`."""

from random import Random

import pytest
from support.differential.random_workflows import random_project

ROUNDS = 3
QUICK_SEEDS = (1, 7, 12, 13, 14)  # each of these fails with release d9722ce
SEEDS = [pytest.param(seed, marks=() if seed in QUICK_SEEDS else pytest.mark.slow) for seed in range(200)]


@pytest.mark.parametrize("seed", SEEDS)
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
    assert reused_count or seed not in QUICK_SEEDS, "a cache that never hits would pass the comparison"
