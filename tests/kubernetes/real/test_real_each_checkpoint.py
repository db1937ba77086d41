"""Each checkpoint is scored on two real kubelets (see `evaluation_scenario`), and can be copied out and freed."""

import json
import sys
from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.evaluation_scenario import check_each_checkpoint
from support.e2e.incident_scenario import Site
from support.forked_cli import run_ffd
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import CONFIG, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.safety]

KUBERNETES = f'image = "{PYTHON}"\nclaims = ["runs"]\ncheckpoint_claim = "runs"\nclean_claims = true\n'
FIELDS = {"resources": {"gpus": 1}, "volumes": [{"claim": "runs", "mount": "/runs"}]}
SAVE = """
for step in 1 2; do
  mkdir -p $FFD_CHECKPOINT_DIR/c-$step; echo $step >$FFD_CHECKPOINT_DIR/c-$step/weights
  until [ $(stat -c %h $FFD_CHECKPOINT_DIR/c-$step/weights) = 2 ]; do sleep 0.1; done
  rm -r $FFD_CHECKPOINT_DIR/c-$step
done
"""
FIRST = "${{ tasks.train.checkpoints[0].path }}"
BEST = {
    "train": {"run": SAVE, "checkpoint": {"each": "c-*/weights"}},
    "own": {"run": SAVE, "checkpoint": {"path": "/runs/exp/a", "each": "c-*/weights"}, **FIELDS},
    "export": {"run": "true", "artifacts": {"linked": {"path": FIRST}, "stored": {"path": FIRST, "store": True}}},
    "use": {
        "env": {"OWN": "${{ tasks.own.checkpoints[0].path }}"},  # Otherwise, they would be released at once.
        "inputs": {"model": {"uri": "${{ tasks.export.artifacts.stored.uri }}", "read_only": True}},
        "run": 'cmp model/weights "${{ tasks.export.artifacts.linked.uri }}/weights"',
    },
}


@pytest.mark.timeout(900)
def test_each_checkpoint_of_the_final_history_is_scored(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=600)


def check_the_kept_checkpoints(site: Site, directory: Path) -> None:
    (directory / "best.json").write_text(json.dumps({"name": "best", "tasks": BEST}))
    site.ffd("submit", directory / "best.json")
    site.ffd("wait", "best", "--timeout", "200s")
    assert "kubernetes.envs_dir is empty" in site.ffd("logs", "best/use")
    (owner,) = site.shared.glob("exp/.ffd-kept-*/OWNER")
    fields = dict(line.split(": ") for line in owner.read_text().splitlines())
    assert (fields["project"], fields["run"], bool(fields["submitter"])) == ("default", "best.1", True)
    own_links = str(owner.parent.relative_to(site.shared))
    run_directory = site.shared / fields["id"]

    described = site.ffd("describe", "best")
    assert "already existed" not in described
    assert f"in {own_links} on the volume claim runs" in described
    assert f"{fields['id']}/train.0.checkpoint-kept" in site.ffd("storage")
    (kept,) = run_directory.glob("train.0.checkpoint-kept/*/c-1")
    site.ffd("cp", f"best/train:/ffd/kept/{kept.relative_to(run_directory)}", directory / "copy")
    assert (directory / "copy/weights").read_text() == "1\n"

    others = {path for path in site.shared.rglob("*") if not path.is_relative_to(run_directory)}
    assert "keeps ffd's links to checkpoints" in site.run("rm", "best.1", "--yes").stderr
    eventually(lambda: not run_directory.exists(), timeout_s=120)
    assert set(site.shared.rglob("*")) == others


def main(directory: Path) -> None:
    def crash() -> None:
        daemon.kill()
        anyio.run(daemon.start)

    with real_cluster(directory, 2, gpus_count=1) as plane:
        daemon = configure_daemon(plane, directory, KUBERNETES)
        plane.kubectl("apply", "-k", str(CONFIG / "exec"))  # for `ffd cp`
        anyio.run(daemon.start)
        run = partial(run_ffd, "--address", daemon.address)
        try:
            site = Site(run, crash, directory / "runs", "/runs", FIELDS)
            check_each_checkpoint(site)
            check_the_kept_checkpoints(site, directory)
        finally:
            for name in ("each", "best"):
                print(run("describe", name).stdout, run("logs", name).stdout)  # shown on failure
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
