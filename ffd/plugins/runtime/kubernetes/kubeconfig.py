"""Where the API server is, and who we are to it: from a kubeconfig, or as a pod of the cluster.

kubernetes-asyncio reads both and gets tokens from programs and identity providers. It is imported here, when a daemon
opens the cluster, and used for nothing else: its calls cost several times more than ours (`api`).
"""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import Any

import msgspec

from ffd.errors import PluginError, WrongSettings

OWN_NAMESPACE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
DEFAULT_KUBECONFIG = "~/.kube/config"


class Access(msgspec.Struct):
    """`authorization` gives the header's value, "" when the certificate says who we are."""

    kubeconfig: str
    context: str
    server: str
    namespace: str
    tls: ssl.SSLContext | None
    configuration: Any
    proxy: str = ""

    async def authorization(self) -> str:
        """Tokens of pods are read anew when they have changed."""
        return await self.configuration.get_api_key_with_prefix("BearerToken") or ""

    async def renew(self) -> None:
        """The token is no longer taken: maybe there is a new one, in the file or from its program."""
        self.configuration = (await find_access(self.kubeconfig, self.context)).configuration


async def find_access(kubeconfig: str, context: str) -> Access:
    """WrongSettings: there is no such file or context; PluginError: kubernetes-asyncio is not installed."""
    try:
        from kubernetes_asyncio import client, config
    except ImportError:
        raise PluginError(
            "the runtime kubernetes needs the package kubernetes-asyncio",
            hint="pip install 'flowforge-daemon[kubernetes]'",
        ) from None
    found = client.Configuration()
    namespace = ""
    try:
        if not kubeconfig and not context and OWN_NAMESPACE.exists():
            config.load_incluster_config(found)
            namespace = OWN_NAMESPACE.read_text().strip()
        else:
            path = kubeconfig or os.environ.get("KUBECONFIG") or DEFAULT_KUBECONFIG
            _check_there(path)
            loader = await config.load_kube_config(path, context or None, found, persist_config=False)
            namespace = (loader.current_context or {}).get("context", {}).get("namespace") or ""
        server, proxy = str(found.host), found.proxy or ""
        return Access(kubeconfig, context, server, namespace or "default", _tls(found), found, proxy)
    except (config.ConfigException, OSError) as error:
        raise WrongSettings(
            f"the Kubernetes cluster cannot be found: {error}",
            field="kubernetes.kubeconfig",
            hint="set kubernetes.kubeconfig and kubernetes.context to what kubectl takes as --kubeconfig and --context",
        ) from None


def _check_there(path: str) -> None:
    """One of several files is enough. What is missing else is told as an entry that is not in the file."""
    if not any(Path(one).expanduser().exists() for one in path.split(os.pathsep) if one):
        raise FileNotFoundError(f"there is no file {path}")


def _tls(found: Any) -> ssl.SSLContext | None:
    if not found.host.startswith("https:"):
        return None
    tls = ssl.create_default_context(cafile=found.ssl_ca_cert or None)
    if not found.verify_ssl:
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    if found.cert_file:
        tls.load_cert_chain(found.cert_file, found.key_file)
    return tls
