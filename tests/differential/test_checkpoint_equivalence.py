"""A reader that follows its producer gives the results of one that waits for it, and of plain Python."""

import json
import os
from pathlib import Path
from random import Random

import pytest
from support.forked_cli import run_ffd

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.safety]

WORKFLOW = """
import json, os, pathlib, time
import ffd

@ffd.task(checkpoint={"each": "step-*.pt"})
def train(saves: list) -> None:
    directory = pathlib.Path(os.environ["FFD_CHECKPOINT_DIR"])
    for step, score in saves:
        (directory / "new").write_text(str(score))
        path = (directory / "new").rename(directory / f"step-{step}.pt")
        while path.stat().st_nlink == 1:
            time.sleep(0.05)
        path.unlink()

@ffd.task
def evaluate(saved: dict) -> int:
    return int(open(saved["path"]).read())

@ffd.task
def report(early: list, late: list, best: str) -> None:
    pathlib.Path(RESULT).write_text(json.dumps([early, late, int(open(best).read())]))

@ffd.workflow
def flow():
    training = train.step(SAVES)
    early = evaluate.map(saved=training.checkpoints)
    late = evaluate.options(name="late").map(saved=training.checkpoints + [])
    report.step(early, late, early.succeeded.saved[early.succeeded.result.argmax()]["path"])
"""


KEEP = {
    '"step-*.pt"}': '"step-*.pt", "keep": {"highest": 2, "by": "result"}}',
    '    late = evaluate.options(name="late").map(saved=training.checkpoints + [])': "    late = early",
}


@pytest.mark.ci_cases(1)
@pytest.mark.timeout(300)
@pytest.mark.parametrize("has_keep", [False, True])
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.full) for seed in (2, 3))])
def test_following_and_waiting_give_the_same_scores(
    seed: int, has_keep: bool, tmp_path_factory: pytest.TempPathFactory
) -> None:
    directory: Path = tmp_path_factory.mktemp("s")
    random = Random(seed)
    saves = [[random.randint(1, 4), score] for score in random.sample(range(100), 4)]
    history: dict[int, int] = {}
    for step, score in saves:
        history = {old: value for old, value in history.items() if old < step} | {step: score}
    source = WORKFLOW
    if has_keep:
        for old, new in KEEP.items():
            assert old in source
            source = source.replace(old, new)
    (directory / "p").mkdir()
    (directory / "p/flow.py").write_text(f"SAVES = {saves}\nRESULT = {str(directory / 'result')!r}\n{source}")
    result = run_ffd("run", "flow.py", env=os.environ | {"FFD_STATE": str(directory / "d")}, cwd=directory / "p")
    assert result.returncode == 0, result
    scores = list(history.values())
    assert json.loads((directory / "result").read_text()) == [scores, scores, max(scores)]
