"""Test which failures a real daemon retries when the user sets few or no options."""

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


@pytest.mark.parametrize(("options", "expected"), [((), 1), (("--retry", "1"), 2)])
def test_a_one_line_job_takes_a_number_of_retries(user: PageRunner, options: tuple[str, ...], expected: int) -> None:
    result = user._ffd("run", *options, "--", "sh", "-c", f"echo x >> {user.home}/attempts; exit 1")
    assert (result.returncode, attempts(user)) == (1, expected), result.stdout


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("options", "ending", "expected"),
    [((), "exit(1)", 2), (("--timeout", "3s"), "time.sleep(60)", 2), (("--retry", "0"), "exit(1)", 1)],
)
def test_a_one_line_job_with_a_checkpoint_resumes(
    user: PageRunner, options: tuple[str, ...], ending: str, expected: int
) -> None:
    program = f"""import ffd, os, time
print("x", file=open("{user.home}/attempts", "a"), flush=True)
if os.environ["FFD_ATTEMPT"] == "1":
    ffd.save_checkpoint({{"step": 1}})
    {ending}
"""
    (user.home / "work/train.py").write_text(program)
    result = user._ffd("run", "--checkpoint", "out", *options, "--", "python3", "train.py")
    assert (result.returncode == 0, attempts(user)) == (expected == 2, expected), result.stdout
