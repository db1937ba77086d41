"""Choose the credentials of a task's copy: its own keys, else its pod's identity, else none.

obstore fetches and renews the tokens. Given incomplete credentials, it would fall back to the machine's identity, which
may be the daemon's. So it gets exactly one complete group of settings, or sends unsigned requests.
"""

from __future__ import annotations

import functools
import socket
import time
from contextlib import closing
from typing import NamedTuple

from ffd.errors import Refusal
from ffd.portable.buckets import AZURE, GOOGLE, Service

GKE_SERVER = "GKE Metadata Server"  # the `Server` header; that of the node's own server is "Metadata Server for VM"
GKE_PAUSES_S, GKE_TIMEOUT_S = (0, 1, 2, 4), 3  # the server may not answer in a pod's first seconds


class Access(NamedTuple):
    """The settings for obstore, and the `source` of their credentials: "keys", "pod", or "" if there are none."""

    config: dict[str, str]
    source: str


def choose_access(service: Service, env: dict[str, str], *, is_pod: bool, is_upload: bool) -> Access:
    """Return how a task reaches a service. Raise `Refusal` if its variables do not suffice."""
    found = service.settings_in(env)
    if ("access_key_id" in found) != ("secret_access_key" in found):
        raise Refusal("the task has only one of the two S3 keys", hint=service.keys_hint)
    if service is AZURE and "account_name" not in found:
        raise Refusal("the task names no storage account", hint="set AZURE_STORAGE_ACCOUNT_NAME in the task's `env`")
    common = {name: value for name, value in found.items() if name not in service.credential_settings}
    signed = {**common, "skip_signature": "false"}
    for source, groups in (("keys", service.keys), ("pod", service.identities if is_pod else ())):
        for group in groups:
            if all(name in found for name in group):
                return Access({**signed, **{name: found[name] for name in group}}, source)
    if is_pod and service is GOOGLE and _serves_pod_identities(metadata_host(env)):
        return Access(signed, "pod")
    if is_upload:
        raise Refusal(f"the task has no {service.name} keys", hint=credentials_hint(service, is_pod))
    return Access(common, "")


def metadata_host(env: dict[str, str]) -> str:
    return env.get("GCE_METADATA_HOST") or env.get("GCE_METADATA_ROOT") or "metadata.google.internal"


def credentials_hint(service: Service, is_pod: bool) -> str:
    return service.keys_hint + (", or give its pod's service account a cloud identity" if is_pod else "")


@functools.cache
def _serves_pod_identities(host: str) -> bool:
    """Return whether GKE's Workload Identity answers at `host`. Without it, that address gives the node's identity."""
    import http.client

    for pause_s in GKE_PAUSES_S:
        time.sleep(pause_s)
        try:
            with closing(http.client.HTTPConnection(host, timeout=GKE_TIMEOUT_S)) as connection:
                connection.request("GET", "/", headers={"Metadata-Flavor": "Google"})
                with connection.getresponse() as response:
                    return response.getheader("Server") == GKE_SERVER
        except (OSError, http.client.HTTPException) as error:
            if isinstance(error, socket.gaierror) and error.errno != socket.EAI_AGAIN:
                break  # The cluster is not in Google's cloud.
    return False
