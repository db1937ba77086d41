"""Upgrade the last release's chart and image, with two head nodes on real kubelets, as the manual says."""

import json
import os
import re
import shlex
import sys
import zipfile
from pathlib import Path

import pytest
from support.e2e.installations import UV_TOOL, Installation, release_image, release_source
from support.e2e.releases import NEWEST, ROOT
from support.e2e.stored_work import StoredWork
from support.e2e.upgrade_scenario import Scenario
from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.ffd_image import IMAGE
from support.kubernetes.full_cluster import HOST, full_cluster, prepare
from support.kubernetes.helm_platform import Platform
from support.kubernetes.kubelet_scripts import VOLUMES, run_in_namespaces, volume
from support.kubernetes.shared_cluster import apply
from support.servers import helm
from support.waiting import eventually

from ffd.testing import postgres

DEFAULTS = {"resources": {"cpus": 0.05}, "volumes": VOLUMES}
WHEEL = "tiny-1-py3-none-any.whl"


@pytest.mark.full
@pytest.mark.safety
@pytest.mark.postgres
@pytest.mark.timeout(1800)
def test_nothing_is_lost_or_run_twice(tmp_path: Path) -> None:
    helm.program()  # The namespaces have no network.
    (tmp_path / "old.tar").symlink_to(release_image(NEWEST))
    Installation(tmp_path / "client", UV_TOOL).install_release(NEWEST)
    try:
        prepare(tmp_path)
    except NotInstalled as error:
        pytest.skip(str(error))
    run_in_namespaces(__file__, tmp_path, limit_s=1500)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    old_chart = release_source(NEWEST) / "config/helm/ffd"
    with full_cluster(directory) as plane:
        os.environ["HOME"] = str(directory)
        del os.environ["PYTHONPATH"]  # The old client must not import this checkout.
        platform = Platform(plane, directory)
        platform.helm("install", "ffd", old_chart, "--values", write_values(plane, directory), "--wait")
        platform.connect()
        client = [str(directory / "client/.local/bin/ffd")]
        scenario = Scenario("upgrade", lambda *arguments: [*client, *arguments], directory / "runs", "/runs")
        work = StoredWork(scenario, directory / "stored")
        scenario.start(NEWEST, **DEFAULTS)
        work.store(**DEFAULTS)
        locked = write_locked_workflow(directory / "locked")
        scenario.ffd("run", locked)

        heads = platform.daemon_pods()
        os.chdir(ROOT)
        platform.helm(*upgrade_arguments())
        os.chdir(directory)
        assert len({*heads, *platform.daemon_pods()}) == 4, "the upgrade did not replace both head nodes"
        client[:] = sys.executable, "-m", "ffd"
        eventually(lambda: scenario.succeeds("ls"), what="a leader")

        scenario.check_copy()
        scenario.check_exec_and_stack()
        scenario.finish()
        work.check()
        scenario.ffd("run", locked)  # The earlier lock fits the new image.


def write_values(plane: ControlPlane, directory: Path) -> Path:
    """Create the database and the volume that the scenario's tasks share, and return the file of the chart's values."""
    database = postgres.server()
    postgres.new_database("ffd")
    plane.kubectl("create", "namespace", "ffd")
    apply(plane, *volume(directory))
    values = {
        "image": f"docker.io/library/ffd:{NEWEST}",
        "headNodes": 2,
        "postgres": {"dsn": database.network_dsn("ffd").replace("127.0.0.1", HOST)},
        "sharedVolume": {"enabled": True},
        "settings": {"kubernetes": {"claims": ["runs"]}},
    }
    (directory / "values.json").write_text(json.dumps(values))
    return directory / "values.json"


def upgrade_arguments() -> list[str]:
    """Return the arguments of the guide's `helm upgrade`, which runs in the source directory."""
    command = re.search(r"^helm (upgrade .*:NEW .*)", (ROOT / "docs/how-to/helm.md").read_text(), re.MULTILINE)[1]
    return shlex.split(command.replace("registry.example.com/ffd:NEW", IMAGE))


def write_locked_workflow(project: Path) -> str:
    """Write a workflow whose Python environment needs no package index, and return its path."""
    project.mkdir()
    with zipfile.ZipFile(project / WHEEL, "w") as wheel:
        wheel.writestr("tiny.py", "")
        wheel.writestr("tiny-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: tiny\nVersion: 1\n")
        wheel.writestr("tiny-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("tiny-1.dist-info/RECORD", "")
    task = {"run": "python -c 'import tiny'; python -V", "python": {"requirements": [f"./{WHEEL}"]}}
    (project / "locked.json").write_text(json.dumps({"name": "locked", "code": ".", "tasks": {"a": task}}))
    return str(project / "locked.json")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
