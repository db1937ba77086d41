"""Test that a real daemon and task wrapper export the best checkpoint, also when space is short."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd
from support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.safety, pytest.mark.timeout(300)]

# The program obeys the file `order`, and keeps its two newest checkpoints of 1 KiB.
TRAIN = """
mkdir -p out
while :; do
  until [ -e order ]; do sleep 0.1; done
  read step score < order
  printf '%-1024s' $score > out/new && mv out/new out/m-$step.pt
  ls -t out/m-* | tail -n +3 | xargs rm -f
  rm order
done
"""
TASKS = {
    "train": {"run": TRAIN, "checkpoint": {"path": "out", "each": "m-*.pt"}, "allow_failure": False},
    "eval": {
        "foreach": "tasks.train.checkpoints",
        "needs": {"train": "done"},
        "outputs": {"score": "int"},
        "run": '[ ! -e broken ] && echo score=$(cat "${{ item.path }}") >> "$FFD_OUTPUT"',
    },
    "export": {"run": 'cp "${{ tasks.eval.succeeded.item[argmax(tasks.eval.succeeded.outputs.score)].path }}" best'},
}


@pytest.fixture
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    directory = tmp_path_factory.mktemp("s")
    (directory / "ffd.toml").write_text('limits.kept_checkpoints_bytes = "3Ki"')
    daemon = RealDaemon(directory / "d", "--config", str(directory / "ffd.toml"), "--pretend", "2x1:H100")
    anyio.run(daemon.start)
    try:
        yield daemon
        for command in (["describe"], ["items"], ["cancel", "--now"], ["wait"]):
            print(run_ffd("--address", daemon.address, *command, "best").stdout)  # shown on failure
    finally:
        daemon.stop()


@pytest.mark.full
def test_the_winner_outlasts_the_limit_a_broken_evaluator_and_a_rollback(daemon: RealDaemon, tmp_path: Path) -> None:
    def ffd(*args: str) -> str:
        result = run_ffd("--address", daemon.address, *args, cwd=tmp_path)
        assert result.returncode == 0, result
        return str(result.stdout)

    def items() -> list[dict[str, Any]]:
        return list(json.loads(ffd("items", "best/eval", "-o", "json")))

    def await_state(step: int, state: str) -> None:
        def states() -> list[tuple[int, str]]:
            return [(each["values"]["item"]["step"], each["state"]) for each in items()]

        eventually(lambda: (step, state) in states(), what=f"{step} to be {state}", timeout_s=60)

    def save(step: int, score: int, state: str = "succeeded") -> None:
        (tmp_path / "next").write_text(f"{step} {score}\n")
        (tmp_path / "next").rename(tmp_path / "order")
        await_state(step, state)

    (tmp_path / "best.json").write_text(json.dumps({"tasks": TASKS}))
    ffd("submit", "best.json")
    (tmp_path / "broken").touch()
    save(10, 5, "failed")
    assert "eval failed for m-10.pt" in ffd("ls", "-o", "json")
    assert "eval failed for m-10.pt" in ffd("why", "best")
    (tmp_path / "broken").unlink()
    ffd("retry", "best/eval")
    await_state(10, "succeeded")

    for step, score in ((20, 50), (30, 1), (40, 2), (50, 3), (60, 4), (70, 99)):
        save(step, score)
    paths = [Path(each["values"]["item"]["path"]) for each in items()]
    eventually(lambda: sum(path.exists() for path in paths) == 5, timeout_s=60)
    assert [each["outputs"]["score"] for each in items()] == [5, 50, 1, 2, 3, 4, 99]
    released = [not path.exists() for path in paths]
    eventually(lambda: [each["is_checkpoint_released"] for each in items()] == released, timeout_s=60)
    assert ffd("items", "best/eval").count("checkpoint released") == 2

    ffd("restart", "best/train", "--pause")
    eventually(lambda: json.loads(ffd("items", "best/train", "-o", "json"))[0]["state"] == "ready", timeout_s=60)
    (tmp_path / "out/m-70.pt").unlink()
    ffd("resume", "best")
    await_state(70, "skipped")
    assert str(paths[-1]) in ffd("items", "best/eval", "-o", "wide")
    assert paths[-1].exists()
    save(72, 6)

    ffd("cancel", "best/train")
    assert run_ffd("--address", daemon.address, "wait", "best").returncode == 1
    assert (tmp_path / "best").read_text().strip() == "50"
    assert json.loads(ffd("get", "best", "-o", "json"))["doubts"] == []


@pytest.mark.full
def test_the_winner_outlasts_renumbering_if_the_program_reports_steps(daemon: RealDaemon, tmp_path: Path) -> None:
    train = """
    mkdir -p out
    for number in 0 1; do
      step=$((FFD_ATTEMPT * 200 + number * 100 - 100))
      echo "step $step loss 1"
      sleep 4
      rm -f out/m-*
      echo $((1000 - step)) > out/m-$number.pt
      until [ -e scored-$((1000 - step)) ]; do sleep 0.1; done
    done
    [ $FFD_ATTEMPT = 2 ]
    """
    tasks: dict[str, Any] = json.loads(json.dumps(TASKS))
    tasks["train"] |= {"run": train, "retry": 1, "metrics": {"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"}}
    tasks["eval"]["run"] += '; touch scored-$(cat "${{ item.path }}")'
    (tmp_path / "best.json").write_text(json.dumps({"tasks": tasks}))
    assert run_ffd("--address", daemon.address, "run", "best.json", cwd=tmp_path).returncode == 0
    assert (tmp_path / "best").read_text().strip() == "900"
    assert json.loads(run_ffd("--address", daemon.address, "get", "best", "-o", "json").stdout)["doubts"] == []
