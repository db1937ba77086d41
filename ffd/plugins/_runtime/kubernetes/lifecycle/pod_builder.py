"""Build the manifests of task pods, leaving out what the daemon's address or the pod's namespace cannot support."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from ffd.core.effects import Launch
from ffd.plugins._runtime.kubernetes.lifecycle.pod_secrets import refer_to_secret
from ffd.plugins._runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins._runtime.kubernetes.manifest.sdk_volume import refer_to_sdk_map
from ffd.plugins._runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins._support.python_envs import PythonSettings

_log = logging.getLogger(__name__)


class PodBuilder:
    def __init__(self, settings: KubernetesSettings, python: PythonSettings | None) -> None:
        self._settings = settings
        self._python = python
        self._has_warned_unreachable = False

    def build(
        self,
        launch: Launch,
        rank: int,
        credentials: dict[str, str],
        node_labels: Mapping[str, str],
        has_sdk: bool,
        service: str = "",
    ) -> dict[str, Any]:
        """Return a replica's manifest, or raise Unstartable. A sidecar needs the SDK's ConfigMap (`has_sdk`)."""
        settings = self._settings if has_sdk else replace(self._settings, sidecar_image="")
        pod = pod_of(settings, launch, rank, self._usable(credentials), node_labels, self._python, service)
        refer_to_secret(pod, launch)
        refer_to_sdk_map(pod, self.shared_authority(credentials))
        return pod

    def shared_authority(self, credentials: dict[str, str]) -> str:
        """Return the CA certificates that belong in the SDK's ConfigMap. Only pods with a sidecar read them there."""
        return credentials.get("FFD_CA", "") if self._settings.sidecar_image else ""

    def _usable(self, credentials: dict[str, str]) -> dict[str, str]:
        """Return the daemon's address and token, or neither if the address is a Unix socket."""
        if not credentials.get("FFD_ADDRESS", "").startswith("unix:"):
            return credentials
        if not self._has_warned_unreachable:
            self._has_warned_unreachable = True
            _log.warning(
                "pods cannot reach the daemon's Unix socket; set daemon.advertise_to_tasks to an address they can reach"
            )
        return {}
