"""Follow the guide to backing up a Helm installation, on real kubelets."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.kubernetes.control_plane import NotInstalled
from support.kubernetes.ffd_image import IMAGE, REPOSITORY
from support.kubernetes.full_cluster import HOST, full_cluster, prepare
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.servers import helm
from support.servers.s3 import GARAGE_KEYS, garage_server
from support.waiting import eventually

from ffd.testing import postgres

GUIDE = REPOSITORY / "docs/how-to/helm-backup.md"
FFD = "kubectl -n ffd exec -i service/ffd-daemon -- ffd"
TASK = {"run": 'echo "$FFD_RUN has ${#KEY} characters"', "secrets": {"KEY": "key"}}


@pytest.mark.full
@pytest.mark.server
@pytest.mark.timeout(1500)
@pytest.mark.parametrize("store", ["sqlite", pytest.param("postgres", marks=pytest.mark.postgres)])
def test_a_release_is_restored(tmp_path: Path, store: str) -> None:
    helm.program(), garage_server(tmp_path)  # The namespaces have no network for downloads.
    try:
        prepare(tmp_path)
    except NotInstalled as error:
        pytest.skip(str(error))
    (tmp_path / "store").write_text(store)
    run_in_namespaces(__file__, tmp_path, limit_s=1200)


def main(directory: Path) -> None:
    """Restore two head nodes on Postgres in place, or one on SQLite after the loss of its volume and credentials."""
    home, has_postgres = directory / "home", (directory / "store").read_text() == "postgres"
    home.mkdir()
    (home / "config").symlink_to(REPOSITORY / "config")

    def shell(script: str, text: str = "") -> str:
        env = os.environ | {"HOME": str(home), "PATH": f"{helm.program().parent}:{os.environ['PATH']}"}
        done = subprocess.run(["sh", "-ec", script], input=text, cwd=home, env=env, capture_output=True, text=True)
        assert done.returncode == 0, (script, done.stdout, done.stderr)
        return done.stdout

    def wait_for_leader() -> None:
        eventually(lambda: not has_postgres or shell("kubectl -n ffd get pods -l ffd/leader -o name"))

    def run_workflow(name: str) -> str:
        return shell(f"{FFD} run - 2>&1", json.dumps({"name": name, "tasks": {"t": TASK}}))

    with full_cluster(directory), garage_server(directory) as bucket:
        url = bucket.settings()["url"]
        server = {name: bucket.settings()[name].replace("127.0.0.1", HOST) for name in ("endpoint", "region")}
        values = {"image": IMAGE, "settings": {"backup": server | GARAGE_KEYS}}
        if has_postgres:
            postgres.new_database("team")
            dsn = postgres.server().network_dsn("team").replace("127.0.0.1", HOST)
            values |= {"headNodes": 2, "postgres": {"dsn": dsn}, "blobs": {"url": url, **server}}
            values["settings"]["blobs"] = GARAGE_KEYS
        (home / "values.yaml").write_text(json.dumps(values))
        guide = GUIDE.read_text().replace("s3://ml-backups/ffd", f"{url}/saved")
        back_up, save_credentials, load_credentials, restore = re.findall(r"```sh\n(.*?)```", guide, re.DOTALL)

        shell("helm install ffd config/helm/ffd --namespace ffd --create-namespace --values values.yaml --wait")
        wait_for_leader()
        shell(f"{FFD} secret set key/KEY", "twelve-chars")
        run_workflow("kept")
        assert "no errors found" in shell(back_up + save_credentials)
        run_workflow("lost")
        if not has_postgres:
            shell("helm uninstall ffd -n ffd --wait; kubectl -n ffd delete pvc/ffd-state secret/ffd-credentials")
            shell(load_credentials.splitlines()[-1])

        assert "with 1 run" in shell(restore)
        wait_for_leader()
        assert shell(f"{FFD} ls -o name").split() == ["kept.1"]
        assert "kept.1 has 12 characters" in shell(f"{FFD} logs kept.1")
        assert "has 12 characters" in run_workflow("new")
        assert "no errors found" in shell(f"{FFD} fsck 2>&1")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
