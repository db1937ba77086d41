"""Build the manifests of task pods, with their references to the task's Secret and the SDK's ConfigMap."""

from collections.abc import Mapping
from typing import Any

from ffd.core.effects import Launch
from ffd.plugins.runtime.kubernetes.lifecycle.pod_secrets import refer_to_secret
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import refer_to_sdk_map
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.support.python_envs import PythonSettings


class PodBuilder:
    def __init__(self, settings: KubernetesSettings, python: PythonSettings | None) -> None:
        self._settings = settings
        self._python = python

    def build(
        self,
        launch: Launch,
        rank: int,
        credentials: dict[str, str],
        node_labels: Mapping[str, str],
        service: str = "",
    ) -> dict[str, Any]:
        """Return a replica's manifest, or raise Unstartable."""
        pod = pod_of(self._settings, launch, rank, credentials, node_labels, self._python, service)
        refer_to_secret(pod, launch)
        refer_to_sdk_map(pod, credentials.get("FFD_CA", ""))
        return pod
