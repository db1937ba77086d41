"""Load the API server's address and credentials from a kubeconfig file or the in-cluster service account.

kubernetes-asyncio reads the configuration and obtains tokens from exec plugins and identity providers. It is imported
lazily and used for nothing else, because its requests are several times more expensive than those of the `api` module.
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
    """The address and credentials of a Kubernetes API server."""

    kubeconfig: str
    context: str
    server: str
    namespace: str
    tls: ssl.SSLContext | None
    configuration: Any
    proxy: str = ""

    async def authorization(self) -> str:
        """Return the value of the Authorization header, or "" if a client certificate is used instead.

        In-cluster service account tokens are reloaded when they change.
        """
        return await self.configuration.get_api_key_with_prefix("BearerToken") or ""

    async def renew(self) -> None:
        """Reload the credentials from the kubeconfig file or exec plugin after the server rejects a token."""
        self.configuration = (await find_access(self.kubeconfig, self.context)).configuration


async def find_access(kubeconfig: str, context: str) -> Access:
    """Load the cluster's address and credentials.

    Raises:
        WrongSettings: The kubeconfig file or context does not exist.
        PluginError: kubernetes-asyncio is not installed.
    """
    try:
        from kubernetes_asyncio import client, config
    except ImportError:
        raise PluginError(
            "the Kubernetes runtime requires the kubernetes-asyncio package",
            hint="pip install 'flowforge-daemon[kubernetes]'",
        ) from None
    configuration = client.Configuration()
    namespace = ""
    try:
        if not kubeconfig and not context and OWN_NAMESPACE.exists():
            config.load_incluster_config(configuration)
            namespace = OWN_NAMESPACE.read_text().strip()
        else:
            path = kubeconfig or os.environ.get("KUBECONFIG") or DEFAULT_KUBECONFIG
            _check_exists(path)
            loader = await config.load_kube_config(path, context or None, configuration, persist_config=False)
            namespace = (loader.current_context or {}).get("context", {}).get("namespace") or ""
        server, proxy = str(configuration.host), configuration.proxy or ""
        return Access(kubeconfig, context, server, namespace or "default", _tls(configuration), configuration, proxy)
    except (config.ConfigException, OSError) as error:
        raise WrongSettings(
            f"cannot load the Kubernetes cluster configuration: {error}",
            field="kubernetes.kubeconfig",
            hint="set kubernetes.kubeconfig and kubernetes.context to the file and context that you use with kubectl",
        ) from None


def _check_exists(path: str) -> None:
    """Raise FileNotFoundError unless at least one file in a kubeconfig path list exists.

    Without this check, kubernetes-asyncio would misreport a missing file as a missing entry in the file.
    """
    if not any(Path(entry).expanduser().exists() for entry in path.split(os.pathsep) if entry):
        raise FileNotFoundError(f"the kubeconfig file {path} does not exist")


def _tls(configuration: Any) -> ssl.SSLContext | None:
    if not configuration.host.startswith("https:"):
        return None
    tls = ssl.create_default_context(cafile=configuration.ssl_ca_cert or None)
    if not configuration.verify_ssl:
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    if configuration.cert_file:
        tls.load_cert_chain(configuration.cert_file, configuration.key_file)
    return tls
