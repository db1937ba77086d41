"""Check the settings without which no pod can run."""

import ipaddress
from urllib.parse import urlsplit

from ffd import __version__
from ffd.errors import WrongSettings
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings


def check_start(settings: KubernetesSettings | None, task_address: str) -> None:
    """Raise WrongSettings unless pods have a sidecar, and an address to which it can send their logs."""
    if settings is None or not settings.sidecar_image:
        raise WrongSettings(
            "the Kubernetes runtime needs ffd's image, for the sidecar that masks secrets and delivers each pod's log",
            field="kubernetes.sidecar_image",
            hint="push the image to your registry (see `ffd docs install`), and write "
            f'`sidecar_image = "REGISTRY/ffd:{__version__}"` under [kubernetes]',
        )
    if _is_local(task_address):
        raise WrongSettings(
            f"pods must send their logs to the daemon, but cannot reach it at {task_address or 'its Unix socket'}",
            field="daemon.advertise_to_tasks",
            hint="add grpcs://0.0.0.0:7443 to daemon.listen, and set daemon.advertise_to_tasks to an address that pods "
            "can reach, such as grpcs://ffd.example.com:7443 (see `ffd docs kubernetes`)",
        )


def _is_local(address: str) -> bool:
    """Return whether an address is a Unix socket, or would lead a pod to itself."""
    if not address or address.startswith("unix:"):
        return True
    host = urlsplit(address).hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
