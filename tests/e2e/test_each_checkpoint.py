"""Test `checkpoint.each` with a real daemon and real programs."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.evaluation_scenario import check_each_checkpoint
from support.e2e.harness import RealDaemon
from support.e2e.incident_scenario import Site
from support.forked_cli import run_ffd
from support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.safety, pytest.mark.timeout(300)]

ROTATES = """
touch started
until [ -e go ]; do sleep 0.1; done
mkdir -p out
for step in 1 2 3; do
  echo $step > out/model-$step.pt
  until [ $(stat -c %h out/model-$step.pt) = 2 ]; do sleep 0.1; done
  rm out/model-$step.pt
done
touch saved
until [ -e end ]; do sleep 0.1; done
"""


@pytest.fixture
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    daemon = RealDaemon(tmp_path_factory.mktemp("s") / "d", "--pretend", "2x1:H100")
    anyio.run(daemon.start)
    try:
        yield daemon
        for command in (["describe"], ["logs"], ["cancel", "--now"], ["wait"]):
            print(run_ffd("--address", daemon.address, *command, "each").stdout)  # shown on failure
    finally:
        daemon.stop()


def site_of(daemon: RealDaemon, directory: Path) -> Site:
    def crash() -> None:
        daemon.kill()
        anyio.run(daemon.start)

    run = partial(run_ffd, "--address", daemon.address, cwd=directory)
    return Site(run, crash, directory, str(directory), {"resources": {"gpus": 1}})


def test_each_checkpoint_of_the_final_history_is_scored(daemon: RealDaemon, tmp_path: Path) -> None:
    check_each_checkpoint(site_of(daemon, tmp_path))


@pytest.mark.full
def test_links_are_made_without_the_daemon_and_kept_for_a_failed_reader(daemon: RealDaemon, tmp_path: Path) -> None:
    site = site_of(daemon, tmp_path)
    train = {"run": ROTATES, "checkpoint": {"path": "out", "each": "model-*.pt"}}
    reader = {"run": '[ "${{ item.step }}" != 2 ] || echo >> "${{ item.path }}"', "foreach": "tasks.train.checkpoints"}
    (tmp_path / "each.json").write_text(json.dumps({"tasks": {"train": train, "eval": reader}}))
    site.ffd("submit", "each.json")
    eventually((tmp_path / "started").exists, timeout_s=60)
    daemon.kill()
    (tmp_path / "go").touch()
    eventually((tmp_path / "saved").exists, timeout_s=60)
    anyio.run(daemon.start)

    def items() -> list[dict]:
        return json.loads(site.ffd("items", "each", "-o", "json"))

    eventually(lambda: [each["state"] for each in items()] == ["succeeded", "failed", "succeeded"], timeout_s=60)
    assert items()[1]["cause"]["kind"] == "input"
    assert "changed while the task ran" in items()[1]["cause"]["message"]
    paths = [Path(each["values"]["item"]["path"]) for each in items()]
    site.ffd("retry", "each/eval")
    eventually(lambda: "changed after it was saved" in str(items()[1]), timeout_s=60)
    (tmp_path / "end").touch()
    assert site.run("wait", "each").returncode == 1
    assert [path.exists() for path in paths] == [False, True, False]
    assert "deletes ffd's links to checkpoints" in site.run("rm", "each.1", "--yes").stderr
    eventually(lambda: not paths[1].exists(), timeout_s=60)


@pytest.mark.full
def test_a_kept_checkpoint_can_be_copied_and_stored(daemon: RealDaemon, tmp_path: Path) -> None:
    site = site_of(daemon, tmp_path)
    path = "${{ tasks.train.checkpoints[0].path }}"
    tasks = {
        "train": {"run": "echo best >$FFD_CHECKPOINT_DIR/model-1.pt", "checkpoint": {"each": "model-*.pt"}},
        "export": {"run": "true", "artifacts": {"linked": {"path": path}, "stored": {"path": path, "store": True}}},
    }
    (tmp_path / "each.json").write_text(json.dumps({"name": "each", "tasks": tasks}))
    site.ffd("submit", "each.json")
    site.ffd("wait", "each")
    assert "already existed" not in site.ffd("describe", "each")
    (kept,) = daemon.state.glob("runs/*/train.0.checkpoint-kept/*/model-1.pt")
    site.ffd("cp", f"each/train:{kept}", "best.pt")
    assert (tmp_path / "best.pt").read_text() == "best\n"
