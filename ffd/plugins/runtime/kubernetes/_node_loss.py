"""Decide when a node that is not ready counts as lost, without mistaking a control plane outage for lost nodes.

Nodes that cannot reach the API server keep running their pods, but Kubernetes marks them as not ready, like nodes that
have died. Only their number tells the two cases apart. With ten nodes and the default settings:

    1 node is not ready           it is lost after 20 s (`kubernetes.lost_ms`)
    6 nodes are not ready         an outage: they are lost only after an hour (`kubernetes.outage_ms`)
    no node is ready              an outage: none is lost, because a retry could not run anywhere
    the API server is down        an outage: none is lost, because their last known status may be outdated

Nodes reconnect one by one after an outage, so each gets at least `lost_ms` from its end.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes._client.api import Api, Refused
from ffd.plugins.runtime.kubernetes._client.objects import Condition, KubeNode, KubeStruct, timestamp_ms
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

MIN_WAIT_S = 0.05  # Limits the request rate during an outage if `lost_ms` is 0.
NO_STATUS = Condition("Ready")


class NodeLoss:
    """The nodes that are not ready, and the timers after which they are lost.

    Args:
        is_watch_failing: Returns whether changes to nodes currently go unnoticed.
        lost: Called with a node's name and a reason when the node is deleted or lost.
        silent: Called with the same arguments for a node that is unreachable, but not lost yet.
    """

    def __init__(
        self,
        api: Api,
        settings: KubernetesSettings,
        is_watch_failing: Callable[[], bool],
        lost: Callable[[str, str], None],
        silent: Callable[[str, str], None],
    ) -> None:
        self._api = api
        self._settings = settings
        self._is_watch_failing = is_watch_failing
        self._on_lost = lost
        self._on_silent = silent
        self._ready: set[str] = set()
        self._suspects: set[str] = set()  # Nodes that have stopped being ready, and are not lost yet.
        self._timers: dict[str, asyncio.Task[None]] = {}  # For every node that is not ready. Done once it is lost.
        self._outage_changes_count = 0  # The number of node updates during outages.

    @property
    def is_outage(self) -> bool:
        return self._are_most_unready or self._is_watch_failing()

    @property
    def _are_most_unready(self) -> bool:
        return len(self._suspects) > len(self._ready)

    def update(self, node: KubeNode, exists: bool) -> None:
        name, was_outage = node.metadata.name, self._are_most_unready
        ready = next((each for each in node.status.conditions if each.type == "Ready"), NO_STATUS)
        if not exists or ready.status == "True":
            self._suspects.discard(name)
            if timer := self._timers.pop(name, None):
                timer.cancel()
        elif name not in self._timers:
            if name in self._ready or ready.status == "Unknown":  # Otherwise it may be a new node that is booting.
                self._suspects.add(name)
            since_s = timestamp_ms(ready.last_transition_time) / 1000 or time.time()
            self._timers[name] = asyncio.get_running_loop().create_task(self._lose_later(name, since_s))
        if exists and ready.status == "True":
            self._ready.add(name)
        else:
            self._ready.discard(name)
        self._outage_changes_count += was_outage
        self._report_health()
        if not exists:
            self._on_lost(name, f"node {name} is no longer in the cluster")
        elif ready.status == "Unknown":
            self._on_silent(name, f"node {name} is not responding")

    async def _lose_later(self, name: str, since_s: float) -> None:
        """Declare a node lost once it has not been ready for a whole period of `lost_ms` without an outage."""
        reason, is_informed = f"node {name} is not responding", True
        while True:
            was_informed, was_outage, changes_count = is_informed, self._are_most_unready, self._outage_changes_count
            await asyncio.sleep(max(self._settings.lost_ms / 1000, MIN_WAIT_S))
            is_informed = await self._is_status_current()
            if not (was_informed and is_informed):
                continue
            had_outage = was_outage or self._are_most_unready or changes_count != self._outage_changes_count
            is_overdue = bool(self._ready) and time.time() - since_s >= self._settings.outage_ms / 1000
            if is_overdue or not had_outage:
                break
            self._on_silent(name, reason)
        self._suspects.discard(name)
        self._report_health()
        self._on_lost(name, reason)

    async def _is_status_current(self) -> bool:
        """Return whether the API server responds. A watch takes over a minute to notice that the server hangs."""
        try:
            await self._api.call("GET", "/version", KubeStruct)
        except (PluginError, Unavailable):
            return False
        except Refused:
            pass  # A refusal is a response too.
        return not self._is_watch_failing()

    def _report_health(self) -> None:
        if self._are_most_unready:
            count = len(self._suspects)
            problem = f"{count} of {count + len(self._ready)} nodes are not ready, so ffd waits for them to reconnect"
            self._api.health.report(self, problem, "node outage")
        else:
            self._api.health.clear(self)

    def close(self) -> None:
        for timer in self._timers.values():
            timer.cancel()
