"""Test that a training run survives many failures on the local runtime (see `training_scenario`)."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from support.e2e.training_scenario import check_training_locally


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "seed", [pytest.param(1, marks=pytest.mark.server), *(pytest.param(k, marks=pytest.mark.slow) for k in range(2, 6))]
)
def test_a_disturbed_run_ends_with_the_same_weights(seed: int, tmp_path: Path) -> None:
    check_training_locally(tmp_path, sys.executable, "train_numpy.py", 3, seed)
