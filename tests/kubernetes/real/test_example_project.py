"""Run config/examples/digits without a daemon and on a team daemon, and compare the models.

The run without a daemon follows the tutorial, and `test_real_deployment` runs the project on Kubernetes. Here, a real
kubelet only shares an environment between tasks. All packages come from an index on this machine.
"""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import anyio
import pytest
from support.doc_pages import ROOT, PageRunner
from support.e2e.harness import RealDaemon
from support.kubernetes.images import PYTHON, SIDECAR
from support.kubernetes.kubelet_scripts import CONFIG, DAEMON, run_in_namespaces
from support.kubernetes.real_nodes import GATEWAY, real_cluster
from support.servers.lifecycle import free_ports
from support.servers.package_index import PROJECT, package_index, wheels

from ffd.plugins.auth.tokens import add_token

pytestmark = [pytest.mark.full, pytest.mark.process]

SHARED = {"name": "shared", "defaults": {"python": {"requirements": ["threadpoolctl"]}}}
SHARED["tasks"] = {"one": {"run": "true"}, "two": {"needs": ["one"], "command": ["python", "-m", "threadpoolctl"]}}


@pytest.mark.safety
@pytest.mark.server
@pytest.mark.timeout(900)
def test_the_example_project_gives_the_same_model_with_and_without_a_daemon(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The paths must be short, because they contain Unix sockets.
    laptop, team, logs = map(tmp_path_factory.mktemp, ("laptop", "team", "index"))
    monkeypatch.setattr("test_docs.TIMEOUT_S", 300.0)  # the first run installs scikit-learn
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)  # the wheels are for this Python
    with package_index(wheels(), logs) as index:
        model = follow_tutorial(laptop, index)
        address = f"grpc://127.0.0.1:{free_ports(1)[0]}"
        with team_daemon(team, address, f'[python]\nindex_url = "{index}"\n') as user:
            assert train_remotely(user, team) == model


@pytest.mark.server
@pytest.mark.timeout(900)
def test_pods_share_an_environment_in_an_image_without_uv(tmp_path_factory: pytest.TempPathFactory) -> None:
    wheels()  # The namespaces have no network.
    run_in_namespaces(__file__, tmp_path_factory.mktemp("k8s"))


def follow_tutorial(home: Path, index: str) -> bytes:
    runner = PageRunner(home)
    runner.environment |= {"UV_DEFAULT_INDEX": index}
    shutil.copytree(PROJECT, home / "work", dirs_exist_ok=True, ignore=shutil.ignore_patterns("workflow.yaml"))
    runner.run((ROOT / "docs" / "tutorial.md").read_text().replace(" skip=needs-packages", ""))
    assert (home / "work" / "workflow.yaml").read_text() == (PROJECT / "workflow.yaml").read_text()
    return (home / "best.npy").read_bytes()


@contextmanager
def team_daemon(home: Path, address: str, settings: str) -> Iterator[dict[str, str]]:
    """Run a daemon that listens on `address`, and yield the environment variables of one of its users."""
    token = add_token(home / "tokens.toml", "researcher", ["research"], False)
    (home / "ffd.toml").write_text(f'[daemon]\ntokens_file = "{home}/tokens.toml"\n{settings}')
    daemon = RealDaemon(home / "d", "--config", str(home / "ffd.toml"), "--listen", address)
    anyio.run(daemon.start)
    try:
        yield {"FFD_ADDRESS": address, "FFD_TOKEN": token, "FFD_PROJECT": "research", "XDG_CONFIG_HOME": str(home)}
    finally:
        daemon.stop()


def ffd(user: dict[str, str], *arguments: object) -> str:
    command = [sys.executable, "-m", "ffd.cli.main", *map(str, arguments)]
    result = subprocess.run(command, env=os.environ | user, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0 and "warning" not in result.stderr, result.stdout + result.stderr
    return result.stdout


def train_remotely(user: dict[str, str], home: Path) -> bytes:
    """Submit a copy of the project, delete the copy while the packages are still being resolved, and get the model."""
    shutil.copytree(PROJECT, home / "project")
    ffd(user, "submit", home / "project" / "workflow.yaml")
    shutil.rmtree(home / "project")
    ffd(user, "wait", "digits")
    assert "test accuracy: 0.9" in ffd(user, "logs", "digits/evaluate")
    ffd(user, "artifact", "get", "digits/pick", "model", home / "best.npy")
    return (home / "best.npy").read_bytes()


def main(home: Path) -> None:
    """Run two tasks with one environment on a kubelet. The process must be in its own Linux namespaces."""
    with real_cluster(home, 1) as plane, package_index(wheels(), home / "index", GATEWAY) as index:
        plane.kubectl("apply", "-k", str(CONFIG))
        plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
        openssl = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=ffd "
            f"-addext subjectAltName=IP:{GATEWAY} -keyout tls.key -out tls.crt"
        )
        subprocess.run(openssl.split(), check=True)
        os.environ["SSL_CERT_FILE"] = str(home / "tls.crt")
        settings = (
            f'runtime = "kubernetes"\nadvertise_to_tasks = "{DAEMON}"\n'
            f'tls_cert = "tls.crt"\ntls_ca = "tls.crt"\ntls_key = "tls.key"\n[python]\nindex_url = "{index}"\n'
            f'[kubernetes]\nkubeconfig = "{plane.write_daemon_kubeconfig(home / "kubeconfig")}"\n'
            f'sidecar_image = "{SIDECAR}"\n'
            f'namespace = "ffd"\nimage = "{PYTHON}"\nenvs_dir = "{home}/envs"\n'
        )
        plane.kubectl("label", "--overwrite", "namespace/ffd", "pod-security.kubernetes.io/enforce=privileged")
        (home / "envs").mkdir()
        (home / "envs").chmod(0o1777)
        (home / "shared.json").write_text(json.dumps(SHARED))
        with team_daemon(home, DAEMON, settings) as user:
            ffd(user, "run", home / "shared.json")
            assert ffd(user, "logs", "shared").count("+ threadpoolctl") == 1
        assert list((home / "envs" / "research").glob("*/*/bin/python"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
