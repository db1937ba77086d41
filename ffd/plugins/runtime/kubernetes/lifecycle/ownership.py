"""Tell this daemon's pods from those of a daemon that has the same settings but another database.

The core stops every replica that it does not know, so the runtime must never report another database's pods. Each pod
is labeled with the ID of its database (`StoreIdentity`), which standby daemons share and `ffd store copy` preserves.
"""

from typing import Any

from ffd.errors import WrongSettings
from ffd.plugins.ports import StoreIdentity
from ffd.plugins.runtime.kubernetes.client.health import Health
from ffd.plugins.runtime.kubernetes.client.objects import Pod

STORE = "ffd/store"
SEPARATE = "give each daemon its own kubernetes.name or kubernetes.namespace"


class Ownership:
    """The rules for which pods belong to this daemon. Until `store` is set, all pods do."""

    def __init__(self) -> None:
        self.store: StoreIdentity | None = None
        self._foreign: dict[str, str] = {}  # The names of other databases' pods, by UID.
        self._is_starting = True

    @property
    def labels(self) -> dict[str, str]:
        return {} if self.store is None else {STORE: self.store.id}

    def label(self, pod: dict[str, Any]) -> None:
        pod["metadata"]["labels"].update(self.labels)

    def owns(self, pod: Pod) -> bool:
        store = self.store
        # A new database that starts with --accept-loss adopts all existing pods, so that the core stops them.
        if store is None or (store.is_new and store.accepts_loss and self._is_starting):
            return True
        return pod.metadata.labels.get(STORE) == store.id

    def track_foreign(self, pod: Pod, exists: bool, health: Health) -> None:
        """Report the daemon as degraded for as long as another database has pods here, because pod names can clash."""
        if exists:
            self._foreign[pod.metadata.uid] = f"{pod.metadata.namespace}/{pod.metadata.name}"
        else:
            self._foreign.pop(pod.metadata.uid, None)
        if self._foreign:
            health.report(self, f"{self._describe()}; {SEPARATE}", "share pod names")
        else:
            health.clear(self)

    def check_start(self, has_own_pods: bool) -> None:
        """Refuse to start for the first time beside another database's pods. Call this after listing the pods.

        A database that has been used here before may always start, so that a newcomer cannot lock it out.
        """
        if self._foreign and self.store is not None and self.store.is_new and not has_own_pods:
            raise WrongSettings(
                self._describe(),
                field="kubernetes.name",
                hint=f"{SEPARATE}; if that database is lost, start once with --accept-loss to delete its pods",
            )
        self._is_starting = False

    def _describe(self) -> str:
        return f"the pod {next(iter(self._foreign.values()))} belongs to an ffd daemon with another database"
