"""Test which failures a real daemon retries when the user sets few or no options."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from support.doc_pages import PageRunner

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture
def user(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageRunner]:
    runner = PageRunner(tmp_path_factory.mktemp("retry"))
    yield runner
    runner.close()


def attempts(user: PageRunner) -> int:
    return len((user.home / "attempts").read_text().split())


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_wrong_artifact_path_does_not_repeat_the_training(user: PageRunner, is_stored: bool) -> None:
    task = {
        "retry": 2,
        "run": f'echo x >> {user.home}/attempts; mkdir -p "$FFD_RUN_DIR/model"',
        "artifacts": {"model": {"path": "$FFD_RUN_DIR/models/last", "store": is_stored}},
    }
    (user.home / "work/fit.json").write_text(json.dumps({"tasks": {"train": task}}))
    result = user._ffd("run", "fit.json")
    assert (result.returncode, attempts(user)) == (1, 1), result.stdout
    assert "has model" in result.stdout.replace("has:", "has")
