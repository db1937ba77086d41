"""Test on a real node that a pod fails with stale files on a volume, and that it stores unsaved files."""

import re
import sys
from pathlib import Path

import anyio
import pytest
from support.forked_cli import run_ffd
from support.kubernetes.images import BUSYBOX, PYTHON
from support.kubernetes.kubelet_scripts import run_in_namespaces, volume
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.kubernetes.shared_cluster import apply

import ffd

pytestmark = [pytest.mark.full, pytest.mark.safety]

WAIT_S = 150
FLOW = """
import ffd

@ffd.task
def save() -> None:
    open("model.pt", "w").write("weights")

@ffd.workflow
def main():
    save.step()
"""


@pytest.mark.timeout(450)
def test_pods_notice_stale_files_and_store_unsaved_ones(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=400)


def main(directory: Path) -> None:
    with real_cluster(directory, 1) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{PYTHON}"\nclaims = ["data"]\n')
        apply(plane, *volume(directory, "data"))
        anyio.run(daemon.start)
        try:
            check_shards(ffd.connect(daemon.address), directory / "data")
            check_unsaved_files(daemon.address, directory / "project")
        finally:
            daemon.stop()


def check_shards(client: ffd.Daemon, data: Path) -> None:
    for count, state in ((4, "succeeded"), (2, "failed")):
        tasks = {
            name: {
                "image": image,
                "volumes": [{"claim": "data", "mount": "/data"}],
                "run": f"mkdir -p /data/{name}; cd /data/{name}; echo | tee $(seq {count})",
                "artifacts": {"s": {"path": f"/data/{name}", "store": name == "stored"}},
            }
            for name, image in (("plain", BUSYBOX), ("stored", PYTHON))
        }
        run = client.submit({"name": "shards", "fail_fast": False, "tasks": tasks}).wait(WAIT_S)
        assert [run[name].state for name in tasks] == [state] * 2, run.logs()
    for name in ("plain", "stored"):
        assert sorted(path.name for path in (data / name).iterdir()) == ["1", "2", "3", "4"]


def check_unsaved_files(address: str, project: Path) -> None:
    def cli(*words: str) -> str:
        result = run_ffd(*words, env={"HOME": str(project.parent), "FFD_ADDRESS": address}, cwd=project)
        assert result.returncode == 0, result.stderr
        return result.stdout

    project.mkdir()
    (project / "flow.py").write_text(FLOW)
    cli("submit", "--wait", "flow.py")
    described = cli("describe", "main/save")
    command = re.search(r"get them with: ffd (.+?) DEST", described)
    assert command is not None, described + cli("logs", "main")
    cli(*command[1].split(), "got")
    assert (project / "got/model.pt").read_text() == "weights"


if __name__ == "__main__":
    main(Path(sys.argv[1]))
