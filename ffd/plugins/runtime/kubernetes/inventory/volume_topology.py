"""Track which nodes can mount which volume claims.

A cloud disk exists in one zone, and a local disk on one node. Its PersistentVolume says so with a node affinity:

    claim `data`  ->  volume with affinity `zone In [b]`  ->  nodes in other zones list `data` as unreachable

The scheduler then keeps the tasks that mount the claim off those nodes. A claim that has no volume yet restricts
nothing, because Kubernetes creates the volume where the first pod runs.
"""

from collections.abc import Callable, Mapping
from fnmatch import fnmatchcase

from ffd.plugins.runtime.kubernetes.client.api import Api
from ffd.plugins.runtime.kubernetes.client.objects import KubeStruct, Meta, Pod
from ffd.plugins.runtime.kubernetes.client.reflector import Reflector
from ffd.plugins.runtime.kubernetes.manifest.task_resources import claim_key
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.support.tenant_policy import TENANT

SHARED_MODES = frozenset({"ReadWriteMany", "ReadOnlyMany"})


class Requirement(KubeStruct, frozen=True, gc=False):
    key: str
    operator: str
    values: tuple[str, ...] = ()


class Term(KubeStruct, frozen=True, gc=False):
    match_expressions: tuple[Requirement, ...] = ()
    match_fields: tuple[Requirement, ...] = ()


class NodeSelector(KubeStruct, frozen=True, gc=False):
    node_selector_terms: tuple[Term, ...] = ()


class VolumeAffinity(KubeStruct, frozen=True, gc=False):
    required: NodeSelector | None = None


class VolumeSpec(KubeStruct, frozen=True, gc=False):
    claim_ref: Meta = Meta()
    node_affinity: VolumeAffinity = VolumeAffinity()
    access_modes: tuple[str, ...] = ()


class VolumeStatus(KubeStruct, frozen=True, gc=False):
    phase: str = ""


class PersistentVolume(KubeStruct, frozen=True, gc=False):
    metadata: Meta
    spec: VolumeSpec = VolumeSpec()
    status: VolumeStatus = VolumeStatus()


# Each operator takes the node's value (None if the node lacks the label) and the requirement's values.
OPERATORS: dict[str, Callable[[str | None, tuple[str, ...]], bool]] = {
    "In": lambda value, values: value in values,
    "NotIn": lambda value, values: value not in values,
    "Exists": lambda value, _: value is not None,
    "DoesNotExist": lambda value, _: value is None,
    "Gt": lambda value, values: _is_less(values[0], value),
    "Lt": lambda value, values: _is_less(value, values[0]),
}


def _is_less(left: str | None, right: str | None) -> bool:
    try:
        return int(left or "") < int(right or "")
    except ValueError:
        return False


def selects(selector: NodeSelector, name: str, labels: Mapping[str, str]) -> bool:
    """Return whether a node meets all requirements of at least one term. An empty term matches no node."""
    for term in selector.node_selector_terms:
        checks = [(requirement, labels.get(requirement.key)) for requirement in term.match_expressions]
        checks += [(requirement, name) for requirement in term.match_fields]
        known = [(OPERATORS[need.operator], value, need.values) for need, value in checks if need.operator in OPERATORS]
        if checks and all(operator(value, values) for operator, value, values in known):
            return True
    return False


class VolumeTopology:
    """The node affinities of the volumes that tasks may mount, kept up to date by a watch.

    `namespace` is the pods' namespace or namespace pattern. The callback `changed()` runs when an affinity changes.
    """

    def __init__(self, api: Api, settings: KubernetesSettings, namespace: str, changed: Callable[[], None]) -> None:
        self._settings = settings
        self._on_change = changed
        rules = filter(None, (*settings.claims, settings.run_claim, settings.checkpoint_claim))
        self._patterns = [f"{namespace}/{rule}".replace(TENANT, "*") for rule in rules]
        self._volumes: dict[str, tuple[str, NodeSelector]] = {}  # The claim and node affinity, by volume name.
        self._is_shared: dict[tuple[str, str], bool] = {}  # By the namespace and name of each claim with a volume.
        self.is_needed = bool(self._patterns)
        self.reflector = Reflector(api, "/api/v1/persistentvolumes", PersistentVolume, self._on_volume)

    def unreachable_from(self, name: str, labels: Mapping[str, str]) -> tuple[str, ...]:
        """Return the sorted claims that a node with this name and these labels cannot mount."""
        return tuple(sorted(claim for claim, nodes in self._volumes.values() if not selects(nodes, name, labels)))

    def exclusive_claims(self, pod: Pod) -> set[tuple[str, str]]:
        """Return the namespace and name of each of a pod's claims that only one node at a time can mount.

        If its volume is unknown, a claim counts unless it is one of the two that ffd requires to be shared.
        """
        own = (self._settings.run_claim, self._settings.checkpoint_claim)
        sources = filter(None, (volume.persistent_volume_claim for volume in pod.spec.volumes))
        claims = {(pod.metadata.namespace, source.claim_name) for source in sources}
        return {claim for claim in claims if not self._is_shared.get(claim, claim[1] in own)}

    def _on_volume(self, volume: PersistentVolume, exists: bool) -> None:
        name, claim, nodes = volume.metadata.name, volume.spec.claim_ref, volume.spec.node_affinity.required
        before = self._volumes.pop(name, None)
        is_usable = any(fnmatchcase(f"{claim.namespace}/{claim.name}", pattern) for pattern in self._patterns)
        # A released volume still names its deleted claim, and a new claim may have taken that name.
        is_bound = exists and volume.status.phase not in ("Released", "Failed")
        if is_bound and is_usable and nodes is not None:
            self._volumes[name] = claim_key(self._settings, claim.namespace, claim.name), nodes
        if is_bound:
            self._is_shared[claim.namespace, claim.name] = not SHARED_MODES.isdisjoint(volume.spec.access_modes)
        elif not exists:
            self._is_shared.pop((claim.namespace, claim.name), None)
        if self._volumes.get(name) != before:
            self._on_change()
