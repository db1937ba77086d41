"""Test `inputs` and `to` with a pod's cloud identity on a real kubelet. The tokens expire while the program runs."""

import json
import os
import sys
from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.index_settings import package_index
from support.kubernetes import ffd_image
from support.kubernetes.control_plane import NotInstalled
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import GATEWAY, real_cluster
from support.servers.cloud_storage import azurite, install_azurite
from support.servers.s3 import BUCKET, GARAGE_KEYS, garage_server
from support.servers.token_service import forward, token_service
from support.waiting import eventually

import ffd

pytestmark = pytest.mark.full

WAIT_S = 300
ROOTS = {"irsa": f"s3://{BUCKET}", "aks": f"az://{BUCKET}"}
PROGRAM = "echo weights >model"


@pytest.mark.timeout(1500)
def test_pods_copy_with_their_own_identities(tmp_path: Path) -> None:
    install_azurite()  # The cluster's namespace has no network from which to install the servers.
    garage_server(tmp_path)
    try:
        (tmp_path / "ffd.tar").symlink_to(ffd_image.archive())
    except NotInstalled as error:
        pytest.skip(str(error))
    run_in_namespaces(__file__, tmp_path, 900)


def template(name: str, variables: dict[str, str], shared: Path) -> str:
    """Return a template that gives a pod its variables and token file, as a cloud's admission webhook does."""
    env = ", ".join(f'{{name = "{key}", value = "{value}"}}' for key, value in variables.items())
    mount = f'{{name = "cloud", mountPath = "{shared}"}}'
    return (
        f"[kubernetes.templates.{name}.pod.spec]\n"
        'volumes = [{name = "cloud", persistentVolumeClaim.claimName = "runs"}]\n'
        f'containers = [{{name = "task", env = [{env}], volumeMounts = [{mount}]}}]\n'
    )


def workflow(shared: Path) -> dict:
    wait = f"touch {shared}/started-$HOSTNAME; until [ -e {shared}/expired ]; do sleep 1; done"
    tasks = {}
    for name, root in {**ROOTS, "none": ROOTS["irsa"]}.items():
        model = {"path": "model", "to": f"{root}/{name}"}
        tasks[name] = {"template": name, "run": f"{PROGRAM}; {wait}", "artifacts": {"model": model}}
    for name in ROOTS:
        inputs = {"copy": f"${{{{ tasks.{name}.artifacts.model.uri }}}}"}
        tasks[f"read_{name}"] = {"template": name, "run": "grep weights copy", "inputs": inputs}
    return {"fail_fast": False, "tasks": tasks}


def main(directory: Path) -> None:
    shared, images = directory / "runs", f'image = "{ffd_image.IMAGE}"\n'
    with real_cluster(directory, 1, with_python=False) as plane:
        daemon = configure_daemon(plane, directory, images)
        with (
            garage_server(directory) as s3,
            azurite(directory) as azure,
            token_service(shared, GARAGE_KEYS.values, host=GATEWAY) as tokens,
            tokens.gateway(partial(forward, port=s3.port)) as s3_address,
            tokens.gateway(azure.relay) as azure_address,
        ):
            endpoints = {"AWS_ENDPOINT_URL": s3_address, **azure.variables(azure_address), **tokens.endpoints()}
            with (directory / "ffd.toml").open("a") as config:
                config.writelines(template(name, endpoints | tokens.variables(name), shared) for name in ROOTS)
                config.write(template("none", endpoints, shared))
                config.write(f'[python]\nindex_url = "{package_index(shared / "index")}"\n')
                config.write('env = {UV_PYTHON_DOWNLOADS = "never"}\n')
            os.environ.update(endpoints | tokens.variables("irsa"))  # The daemon has an identity too.
            (directory / "w.json").write_text(json.dumps(workflow(shared)))
            anyio.run(daemon.start)
            try:
                run = ffd.connect(daemon.address).submit(directory / "w.json")

                def have_started() -> bool:
                    assert all(run[name].state != "failed" for name in ROOTS), (run.tasks, run.logs())
                    return len(list(shared.glob("started-*"))) == len(ROOTS)

                eventually(have_started, timeout_s=WAIT_S)
                tokens.expire()
                (shared / "expired").touch()
                rows = {row["task"]: row for row in run.wait(WAIT_S).tasks}
                assert "has no S3 keys" in rows.pop("none")["reason"], run.tasks
                assert {row["state"] for row in rows.values()} == {"succeeded"}, (rows, run.logs())
                assert not tokens.machine_requests
            finally:
                daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
