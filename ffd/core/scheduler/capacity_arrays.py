"""Mirror the free capacity of all nodes in NumPy arrays, for vectorized fit checks and scoring."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from ffd.core.cluster.capacity import ClusterCapacity
from ffd.core.cluster.node_capacity import NodeSpace, without_others
from ffd.core.model import Node
from ffd.core.spec import WHOLE_MILLIS, Resources

Ints = NDArray[np.int64]


class CapacityArrays:
    """The books as arrays over all nodes, by index. Brought up to date when somebody needs vectors."""

    __slots__ = (
        "_seen",
        "_space",
        "closed",
        "cpu",
        "disk",
        "gpu_millis",
        "gpu_slots",
        "has_gpus",
        "kind_nodes",
        "kind_of",
        "kinds",
        "memory",
        "mig",
        "others",
        "shifts",
        "slots",
        "whole",
    )

    def __init__(self, space: ClusterCapacity) -> None:
        count = len(space.order)
        widest = max((one.node.gpu_count for one in space.order), default=0)
        self._space, self._seen = space, -1
        self.slots, self.cpu, self.memory, self.disk, self.whole, self.gpu_slots, self.others = (
            np.zeros(count, np.int64) for _ in range(7)
        )  # `others`: GPUs that others use
        self.gpu_millis = np.full((count, widest), 0, np.int64)  # an index that a node does not have: nothing free
        self.shifts = [-1] * count  # `NodeSpace.gpu_shifts` of what is in it: most of what changes holds no GPU
        self.closed = np.zeros(count, bool)
        self.mig: dict[str, Ints] = {}  # profile -> free slices
        self.has_gpus = np.array([one.has_gpus for one in space.order], bool)
        numbers: dict[tuple[object, ...], int] = {}
        self.kinds = np.array([numbers.setdefault(one.kind, len(numbers)) for one in space.order], np.int64)
        self.kind_of: list[int] = self.kinds.tolist()
        first = {kind: one.node for kind, one in zip(self.kind_of[::-1], space.order[::-1], strict=True)}
        self.kind_nodes: list[Node] = [first[kind] for kind in range(len(numbers))]  # one of each kind

    def follow(self) -> None:
        space = self._space
        changed = space.changed_since(self._seen) if self._seen >= 0 else None
        if changed is None:
            self._copy(space.order)
        elif changed:
            self._copy([space.order[index] for index in dict.fromkeys(changed)])
        self._seen = space.change_count

    def _copy(self, those: list[NodeSpace]) -> None:
        """All at once: a number written into an array by itself costs as much as a row of them."""
        at = np.array([one.index for one in those], np.int64)
        self.slots[at] = [one.slots for one in those]
        self.cpu[at] = [one.cpu_millis for one in those]
        self.memory[at] = [one.memory_bytes for one in those]
        self.disk[at] = [one.disk_bytes for one in those]
        self.closed[at] = [one.is_closed for one in those]
        self._copy_gpus([one for one in those if self.shifts[one.index] != one.gpu_shifts])

    def _copy_gpus(self, those: list[NodeSpace]) -> None:
        if not those:
            return
        at = np.array([one.index for one in those], np.int64)
        self.gpu_slots[at] = [one.gpu_slots for one in those]
        self.whole[at] = [one.whole_count for one in those]
        self.others[at] = [one.node.others.gpu_count for one in those]
        widest = self.gpu_millis.shape[1]
        if widest:
            self.gpu_millis[at] = [one.gpu_millis + [0] * (widest - len(one.gpu_millis)) for one in those]
        for one in those:
            self.shifts[one.index] = one.gpu_shifts
            for profile in one.mig:
                if profile not in self.mig:
                    self.mig[profile] = np.zeros(len(self._space.order), np.int64)
                self.mig[profile][one.index] = one.free_slices_count(profile)

    def room(self, ask: Resources, at: Ints | slice) -> Ints:
        """`NodeSpace.room` of each of these nodes, as if none lacked what is static."""
        room = self._room_beside_gpus(ask, self.slots[at].copy(), at)
        if ask.gpu_count and ask.gpu_millis == WHOLE_MILLIS:
            np.minimum(room, self.whole[at] // ask.gpu_count, out=room)
        elif ask.gpu_count:
            parts = (np.maximum(self.gpu_millis[at], 0) // ask.gpu_millis).sum(axis=1)
            np.minimum(room, parts - self.others[at] * (WHOLE_MILLIS // ask.gpu_millis), out=room)
        if ask.mig_count:
            slices = self.mig.get(ask.mig_profile)
            room[:] = 0 if slices is None else np.minimum(room, slices[at] // ask.mig_count)
        room[self.closed[at]] = 0
        return np.maximum(room, 0, out=room)

    def _room_beside_gpus(self, ask: Resources, slots: Ints, at: Ints | slice) -> Ints:
        """The same, were all GPUs free and all nodes open; `slots` are written over."""
        for free, wanted in (
            (self.cpu, ask.cpu_millis),
            (self.memory, ask.held_memory_bytes),
            (self.disk, ask.disk_bytes),
        ):
            if wanted:
                np.minimum(slots, free[at] // wanted, out=slots)
        return slots

    def tight(self, ask: Resources) -> Ints:
        """Nodes on which something besides GPUs is too short for as many replicas as the empty node would hold, even
        if all slots were free that replicas with GPUs have."""
        room = self._room_beside_gpus(ask, self.slots + self.gpu_slots, slice(None))
        return np.flatnonzero(room < self.room_when_empty(ask))

    def room_when_empty(self, ask: Resources) -> Ints:
        """Replicas that each node would hold if it were empty, as if none lacked what is static."""
        by_kind = np.array([NodeSpace(without_others(node)).room(ask) for node in self.kind_nodes], np.int64)
        found: Ints = by_kind[self.kinds]
        return found
