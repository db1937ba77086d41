"""Keep counting the NICs that tasks hold, although their driver no longer lists them.

DRANET moves a NIC into the network namespace of its pod. It then drops the NIC from the ResourceSlice, or lists it
without RDMA. ffd's scheduler subtracts its tasks' NICs itself, so a node with 8 NICs and a task that holds 4 would seem
to have 4, of which none is free.
"""

from collections import Counter
from collections.abc import Collection

from ffd.plugins.runtime.kubernetes.device_kinds import DeviceKind
from ffd.plugins.runtime.kubernetes.devices.node_devices import Published, current_devices
from ffd.plugins.runtime.kubernetes.devices.objects import Attribute, Device, DeviceId, ResourceClaim, SliceSpec


class HeldNics:
    """The NICs of each node: those that its ResourceSlices list, and those that tasks held when these last changed."""

    def __init__(self, kinds: Collection[DeviceKind]) -> None:
        self._kinds = [kind for kind in kinds if kind.provides == "rdma"]
        self._held: dict[tuple[str, str], Counter[DeviceId]] = {}  # By the names of the driver and the pool.
        self._by_node: dict[str, dict[DeviceId, Published]] = {}

    def of(self, node: str) -> Collection[Published]:
        return self._by_node.get(node, {}).values()

    def count(self, claim: ResourceClaim, *, is_added: bool) -> None:
        """Count the NICs of one of ffd's own ResourceClaims as held, or as no longer held."""
        for result in claim.status.allocation.devices.results or ():
            if result.request.startswith("rdma-"):
                pool = result.driver, result.pool
                held = self._held.pop(pool, Counter()) + Counter({(*pool, result.device): 1 if is_added else -1})
                if held:
                    self._held[pool] = held

    def update(self, node: str, slices: Collection[SliceSpec]) -> None:
        """Record a node's NICs after its slices have changed."""
        before, nics = self._by_node.pop(node, {}), dict[DeviceId, Published]()
        for kind in self._kinds:
            for pool in {(each.driver, each.pool.name) for each in slices if each.driver == kind.driver}:
                nics |= {nic: before.get(nic) or _unseen(nic, kind) for nic in self._held.get(pool, ())}
            nics |= {each.id: each for each in current_devices(slices) if each.is_a(kind)}
        if nics:
            self._by_node[node] = nics


def _unseen(nic: DeviceId, kind: DeviceKind) -> Published:
    """Describe a NIC that a task took before this daemon started. Its PCIe root is unknown."""
    return Published(nic, Device(nic[2], {name: Attribute.of(value) for name, value in kind.attributes.items()}))
