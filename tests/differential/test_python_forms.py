"""Check that the forms of results and parameters in a Python workflow give the values of plain Python."""

import gc

import pytest
from support import effort
from support.differential.python_forms import check_forms

import ffd

pytestmark = [pytest.mark.slow, pytest.mark.safety]


@pytest.mark.ci_cases(1)
@effort.each_seed(range(2), fresh=6)
def test_a_workflow_gives_the_results_of_plain_calls(runner, tmp_path, monkeypatch, seed):
    monkeypatch.setattr("ffd.sdk._authoring.operator_hooks._all_objects", gc.get_objects)  # The heap is huge.
    check_forms(ffd.connect(runner.address), tmp_path, seed)
