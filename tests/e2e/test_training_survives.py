"""Test that a training run survives many failures on the local runtime (see `training_scenario`)."""

import sys
from pathlib import Path

import pytest
from support import effort
from support.e2e.training_scenario import check_training_locally

pytestmark = [pytest.mark.slow, pytest.mark.safety]


@effort.each_seed([1], fresh=1)
def test_a_disturbed_run_ends_with_the_same_weights(seed: int, tmp_path: Path) -> None:
    check_training_locally(tmp_path, sys.executable, "train_numpy.py", 3, seed)
