"""Check the assumption behind the differential tests: a generated project has one correct result."""

from random import Random

import pytest
from support.differential.random_workflows import random_project


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 40))])
def test_a_generated_project_succeeds_with_the_same_outputs_in_any_directory(runner, tmp_path, seed):
    project = random_project(Random(seed))
    first = runner.run(project, tmp_path / "first")
    assert first.state == "succeeded", first.causes
    assert runner.run(project, tmp_path / "second") == first
