"""Test that a download gets its name from the task's definition, also in a copy for a computed list."""

import pytest

from ffd.api.http.artifact_routes import declared_task

NAMES = ["fit", "trial_n__fit", "fold_1__trial_n__fit", "fold_2__trial_n__fit", "trial_n__fold_1__fit", "a_n__b_n__fit"]


@pytest.mark.parametrize(
    ("task", "declared"),
    [
        ("fit", "fit"),
        ("trial_3__fit", "trial_n__fit"),
        ("fold_2__trial_13__fit", "fold_2__trial_n__fit"),
        ("trial_0__fold_1__fit", "trial_n__fold_1__fit"),
        ("a_0__b_1__fit", "a_n__b_n__fit"),
        ("fold_3__trial_0__fit", None),
    ],
)
def test_a_copy_is_defined_by_its_template(task: str, declared: str | None) -> None:
    assert declared_task({"tasks": [{"name": name} for name in NAMES]}, task).get("name") == declared
