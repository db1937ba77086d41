"""Keep the label `ffd/leader` on the leader's pod, and on no other, so that a Service can select the leader.

A standby must be ready for a rolling update to finish, so readiness cannot tell a Service where the leader is.

    pod            label             after ffd-daemon-0 has failed
    ffd-daemon-0   ffd/leader=ffd    (removed by ffd-daemon-1, even if the pod's node is down)
    ffd-daemon-1                     ffd/leader=ffd

Only a leader changes labels. A former leader may still do so just after a failover, so each leader watches the label
and corrects it. The label only routes requests: a standby that receives one still redirects it.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Coroutine
from typing import Any

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.objects import KubeStruct, Meta
from ffd.plugins.runtime.kubernetes.client.reflector import Reflector
from ffd.plugins.runtime.kubernetes.mark_map import MERGE_PATCH
from ffd.plugins.runtime.kubernetes.pod_client import API, collection

LABEL = "ffd/leader"
PAUSE_S = 1.0  # between corrections


class _Pod(KubeStruct, frozen=True, gc=False):
    metadata: Meta


class LeaderLabel:
    """The label `ffd/leader=value` among the pods of `namespace`. The daemon's pod is named by $HOSTNAME."""

    def __init__(self, api: Api, namespace: str, value: str) -> None:
        self._api, self._value = api, value
        self._own_pod = (os.environ.get("HOSTNAME") or socket.gethostname()).partition(".")[0]
        self._path = collection(API, namespace, "pods")
        self._labeled: set[str] = set()
        self._changed = asyncio.Event()
        self._reflector = Reflector(api, self._path, _Pod, self._on_pod, {"labelSelector": f"{LABEL}={value}"})

    def _on_pod(self, pod: _Pod, exists: bool) -> None:
        (self._labeled.add if exists else self._labeled.discard)(pod.metadata.name)
        self._changed.set()

    def start(self, spawn: Callable[[Coroutine[Any, Any, None]], None]) -> None:
        """Watch and correct the labels in the background, until the spawned tasks are cancelled."""
        spawn(self._reflector.run())
        spawn(self._correct())

    async def _correct(self) -> None:
        await self._reflector.is_synced.wait()
        while True:
            self._changed.clear()
            if self._labeled == {self._own_pod}:
                self._api.health.clear(self)
                await self._changed.wait()
                continue
            try:
                await self._move_label()
            except (Refused, PluginError, Unavailable) as error:
                self._api.health.failed(self, f"label the leader's pod {self._own_pod}", error.message)
            await asyncio.sleep(PAUSE_S)

    async def _move_label(self) -> None:
        await self._set(self._own_pod, self._value)
        for name in self._labeled - {self._own_pod}:
            try:
                await self._set(name, None)
            except Refused as error:
                if error.action != "done":  # "done" means that the pod is gone
                    raise

    async def _set(self, pod: str, value: str | None) -> None:
        patch = {"metadata": {"labels": {LABEL: value}}}
        await self._api.call("PATCH", f"{self._path}/{pod}", _Pod, patch, MERGE_PATCH)
