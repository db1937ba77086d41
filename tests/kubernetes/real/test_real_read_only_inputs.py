"""Test read-only inputs in pods on a real node."""

import subprocess
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.read_only_scenario import FAILURE, TASKS
from support.kubernetes.images import PYTHON, SIDECAR
from support.kubernetes.kubelet_scripts import CONFIG, DAEMON, run_in_namespaces
from support.kubernetes.real_nodes import GATEWAY, real_cluster

import ffd

pytestmark = pytest.mark.full


@pytest.mark.timeout(600)
def test_pods_share_a_read_only_input(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    envs = directory / "envs"
    envs.mkdir()
    envs.chmod(0o1777)
    with real_cluster(directory, 1) as plane:
        plane.kubectl("apply", "-k", str(CONFIG))
        plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
        plane.kubectl("label", "--overwrite", "namespace/ffd", "pod-security.kubernetes.io/enforce=privileged")
        config, kubeconfig = directory / "ffd.toml", plane.write_daemon_kubeconfig(directory / "kubeconfig")
        config.write_text(
            f'[daemon]\nruntime = "kubernetes"\nadvertise_to_tasks = "{DAEMON}"\n'
            'tls_cert = "tls.crt"\ntls_ca = "tls.crt"\ntls_key = "tls.key"\ntokens_file = "tokens.toml"\n'
            f'[kubernetes]\nkubeconfig = "{kubeconfig}"\nnamespace = "ffd"\nimage = "{PYTHON}"\nenvs_dir = "{envs}"\n'
            f'sidecar_image = "{SIDECAR}"\n'
        )
        openssl = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=ffd "
            f"-addext subjectAltName=IP:{GATEWAY} -keyout tls.key -out tls.crt"
        )
        subprocess.run(openssl.split(), check=True)
        subprocess.run([sys.executable, "-m", "ffd.cli.main", "daemon", "token", "me", "--config", config], check=True)
        daemon = RealDaemon(directory / "d", "--config", str(config), "--listen", DAEMON)
        anyio.run(daemon.start)
        try:
            run = ffd.connect(daemon.address).submit({"tasks": TASKS}).wait(240, check=True)
            assert FAILURE in run["writer"].logs()
        finally:
            daemon.stop()
    assert [path.read_text() for path in envs.glob("default/inputs-*/default/*/content/w")] == ["good\n"]


if __name__ == "__main__":
    main(Path(sys.argv[1]))
