"""Obtain credentials from a kubeconfig's `exec` plugin, as on EKS, GKE and AKS, or from its legacy `auth-provider`."""

import asyncio
import base64
import contextlib
import os
import signal
from datetime import datetime
from typing import Any

import aiohttp
import msgspec

from ffd.errors import PluginError
from ffd.host.installation import extra_hint
from ffd.plugins.runtime.kubernetes.client.kubeconfig_file import Exec, InvalidKubeconfig, Selection

TIMEOUT_S = 30.0
MAX_ERROR_CHARS = 500
CLUSTER_EXTENSION = "client.authentication.k8s.io/exec"


class Credential(msgspec.Struct, frozen=True, rename="camel"):
    """A plugin's result. The certificate and key are PEM text."""

    token: str = ""
    client_certificate_data: str = ""
    client_key_data: str = ""
    expiration_timestamp: datetime | None = None


class ExecCredential(msgspec.Struct, frozen=True):
    status: Credential


async def run_plugin(plugin: Exec, selection: Selection, authority: bytes) -> Credential:
    """Run an `exec` plugin. `authority` is the cluster's CA certificate. Raises PluginError if the plugin fails."""
    if plugin.interactive_mode == "Always":
        raise InvalidKubeconfig("exec.interactiveMode is Always, but a daemon has no terminal")
    spec: dict[str, Any] = {"interactive": False}
    if plugin.provide_cluster_info:
        spec["cluster"] = _cluster_info(selection, authority)
    request = msgspec.json.encode({"kind": "ExecCredential", "apiVersion": plugin.api_version, "spec": spec})
    env = {**os.environ, **{each.name: each.value for each in plugin.env}, "KUBERNETES_EXEC_INFO": request.decode()}
    command = str(selection.user_dir / plugin.command) if os.sep in plugin.command else plugin.command
    try:
        process = await asyncio.create_subprocess_exec(
            command,
            *plugin.args,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=env,
            start_new_session=True,
        )
    except (OSError, ValueError) as error:
        raise _failure(plugin, f"cannot be started: {error}") from None
    try:
        async with asyncio.timeout(TIMEOUT_S):
            output, errors = await process.communicate()
    except TimeoutError:
        raise _failure(plugin, f"did not finish within {TIMEOUT_S:.0f} s") from None
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
    if process.returncode:
        detail = " ".join(errors.decode(errors="replace").split())[-MAX_ERROR_CHARS:]
        raise _failure(plugin, f"exited with code {process.returncode}: {detail}")
    try:
        credential = msgspec.json.decode(output, type=ExecCredential).status
    except msgspec.DecodeError as error:
        raise _failure(plugin, f"did not print an ExecCredential: {error}") from None
    if not credential.token and not (credential.client_certificate_data and credential.client_key_data):
        raise _failure(plugin, "returned neither a token nor a certificate with its key")
    return credential


def _cluster_info(selection: Selection, authority: bytes) -> dict[str, Any]:
    cluster = selection.cluster
    fields = {
        "server": cluster.server,
        "tls-server-name": cluster.tls_server_name,
        "insecure-skip-tls-verify": cluster.insecure_skip_tls_verify,
        "certificate-authority-data": base64.b64encode(authority).decode(),
        "proxy-url": cluster.proxy_url,
    }
    config = next((each.extension for each in cluster.extensions if each.name == CLUSTER_EXTENSION), None)
    return {**{name: value for name, value in fields.items() if value}, "config": config}


def _failure(plugin: Exec, problem: str) -> PluginError:
    hint = " ".join(plugin.install_hint.split()) or "check that kubectl works with this kubeconfig as the daemon's user"
    return PluginError(f"the Kubernetes credential plugin {plugin.command} {problem}", hint=hint)


async def load_auth_provider(provider: dict[str, Any], server: str) -> Any:
    """Sign in with an `auth-provider` through kubernetes-asyncio, and return that library's `Configuration`."""
    if provider.get("name") not in ("oidc", "gcp"):
        raise InvalidKubeconfig(f"the auth-provider {provider.get('name')} is not supported; use an exec plugin")
    try:
        from kubernetes_asyncio import client, config
    except ImportError:
        raise PluginError(
            "a kubeconfig with an auth-provider requires the kubernetes-asyncio package",
            hint=extra_hint("kubernetes"),
        ) from None
    document = {
        "current-context": "ffd",
        "contexts": [{"name": "ffd", "context": {"cluster": "ffd", "user": "ffd"}}],
        "clusters": [{"name": "ffd", "cluster": {"server": server}}],
        "users": [{"name": "ffd", "user": {"auth-provider": provider}}],
    }
    configuration = client.Configuration()
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await config.load_kube_config_from_dict(document, client_configuration=configuration)
    except (config.ConfigException, aiohttp.ClientError, OSError, LookupError, ValueError) as error:
        reason = str(error) or type(error).__name__
        raise PluginError(f"the kubeconfig's auth-provider {provider['name']} failed: {reason}") from None
    return configuration
