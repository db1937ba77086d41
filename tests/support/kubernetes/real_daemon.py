"""Configure a daemon for the cluster of `real_nodes`, with the shipped permissions and a shared volume."""

import json
import subprocess
import sys
from pathlib import Path

from support.e2e.harness import RealDaemon
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.images import SIDECAR
from support.kubernetes.kubelet_scripts import CONFIG, DAEMON, volume
from support.kubernetes.real_nodes import GATEWAY


def configure_daemon(plane: ControlPlane, directory: Path, settings: str, sidecar_image: str = SIDECAR) -> RealDaemon:
    """Return a daemon that has not started yet. `settings` continues the `[kubernetes]` table of its configuration.

    The claim `runs` holds the directory `runs` in `directory`, which must be the current directory.
    """
    plane.kubectl("apply", "-k", str(CONFIG))
    plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
    claim = directory / "volume.json"
    claim.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": volume(directory)}))
    plane.kubectl("apply", "-f", str(claim))
    config, kubeconfig = directory / "ffd.toml", plane.write_daemon_kubeconfig(directory / "kubeconfig")
    config.write_text(
        f'[daemon]\nruntime = "kubernetes"\nadvertise_to_tasks = "{DAEMON}"\n'
        'tls_cert = "tls.crt"\ntls_ca = "tls.crt"\ntls_key = "tls.key"\ntokens_file = "tokens.toml"\n'
        f'[kubernetes]\nkubeconfig = "{kubeconfig}"\nnamespace = "ffd"\n'
        + (f'sidecar_image = "{sidecar_image}"\n' if sidecar_image else "")
        + settings
    )
    openssl = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=ffd "
        f"-addext subjectAltName=IP:{GATEWAY} -keyout tls.key -out tls.crt"
    )
    token = [sys.executable, "-m", "ffd.cli.main", "daemon", "token", "me", "--config", str(config)]
    for command in (openssl.split(), token):
        subprocess.run(command, check=True, capture_output=True)
    return RealDaemon(directory / "d", "--config", str(config), "--listen", DAEMON)
