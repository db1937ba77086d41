"""The books of one node: what is free on it, exactly; and why a node can never host a request.

What others use of a node is as if it were not there. Of GPUs and slices only their number is known, not which: so all
indices may be given out, but fewer at once.

    8 GPUs, others use 2, ours hold 0 and 1   ->   4 may be given out, of the indices 2 to 7

Kept by `core.cluster.capacity`, read by everyone who looks for room. Never here: more than one node, or which GPU is
the best.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from ffd.core.model import NOTHING_USED, Node, Place
from ffd.core.spec import WHOLE_MILLIS, Resources


class NodeSpace:
    """One node and what is free on it; less than nothing when it shrank under what is reserved there. `index` is its
    place in the inventory. `kind`: nodes of one kind are alike in all that is static, but for labels. A closed node
    takes nothing new and keeps what it holds. `gpu_shifts` grows when something about its GPUs or slices changes.
    `bare`: the place of one that asks for none of them. `whole_count`: GPUs that are wholly free and not others'."""

    __slots__ = (
        "bare",
        "cpu_millis",
        "disk_bytes",
        "gpu_millis",
        "gpu_shifts",
        "gpu_slots",
        "index",
        "is_closed",
        "kind",
        "memory_bytes",
        "mig",
        "node",
        "slots",
        "whole_count",
    )

    def __init__(self, node: Node, index: int = 0) -> None:
        self.node = node
        self.index = index
        self.bare: tuple[Place, ...] = (Place(node.name),)
        self.kind = (
            node.gpu_type,
            node.gpu_count,
            node.gpu_memory_bytes,
            node.cpu_millis,
            node.memory_bytes,
            node.disk_bytes,
            node.slot_count,
            node.rdma,
            node.taints,
            tuple(sorted(node.mig.items())) if node.mig else (),
        )
        self.is_closed = False
        others = node.others
        self.slots = node.slot_count - others.slot_count
        self.gpu_slots = 0
        self.gpu_shifts = 0
        self.cpu_millis = node.cpu_millis - others.cpu_millis
        self.memory_bytes = node.memory_bytes - others.memory_bytes
        self.disk_bytes = node.disk_bytes - others.disk_bytes
        self.gpu_millis = [WHOLE_MILLIS] * node.gpu_count  # free thousandths of each GPU
        self.whole_count = node.gpu_count - others.gpu_count
        self.mig = {profile: list(range(count)) for profile, count in node.mig.items()}  # free slices, ascending

    def is_same_machine(self, node: Node) -> bool:
        """Does `node` differ in nothing but what others use of it, and when it ends?"""
        now = self.node
        return replace(node, others=now.others, ends_at_ms=now.ends_at_ms) == now

    def adopt(self, node: Node) -> None:
        """The same machine, of which others use another part now."""
        before, now = self.node.others, node.others
        self.slots += before.slot_count - now.slot_count
        self.cpu_millis += before.cpu_millis - now.cpu_millis
        self.memory_bytes += before.memory_bytes - now.memory_bytes
        self.disk_bytes += before.disk_bytes - now.disk_bytes
        self.whole_count += before.gpu_count - now.gpu_count
        self.gpu_shifts += 1
        self.node = node

    def free_slices_count(self, profile: str) -> int:
        """MIG slices that may be given out."""
        return len(self.mig.get(profile, ())) - self.node.others.mig.get(profile, 0)

    @property
    def gpus(self) -> list[int]:
        """Indices of the GPUs that are wholly free, ascending."""
        return [index for index, free in enumerate(self.gpu_millis) if free == WHOLE_MILLIS]

    @property
    def has_gpus(self) -> bool:
        return bool(self.gpu_millis or self.mig)

    def room(self, ask: Resources) -> int:
        """How many replicas of `ask` fit beside what is there now; 0 on a closed node. Static demands: `misfit`."""
        if self.is_closed:
            return 0
        count = self.slots
        if ask.cpu_millis:
            count = min(count, self.cpu_millis // ask.cpu_millis)
        if ask.memory_bytes or ask.shm_bytes:
            count = min(count, self.memory_bytes // ask.held_memory_bytes)
        if ask.disk_bytes:
            count = min(count, self.disk_bytes // ask.disk_bytes)
        if ask.gpu_count:
            count = min(count, self._gpu_room(ask))
        if ask.mig_count:
            count = min(count, self.free_slices_count(ask.mig_profile) // ask.mig_count)
        return max(count, 0)

    def _gpu_room(self, ask: Resources) -> int:
        if ask.gpu_millis == WHOLE_MILLIS:
            return self.whole_count // ask.gpu_count
        each = WHOLE_MILLIS // ask.gpu_millis
        return sum(free // ask.gpu_millis for free in self.gpu_millis if free > 0) - self.node.others.gpu_count * each

    def take(self, place: Place, ask: Resources) -> None:
        """Reserve; what `place` names must be free."""
        self._shift(ask, -1)
        if ask.gpu_count or ask.mig_count:
            self.gpu_slots += 1
            self.gpu_shifts += 1
        if place.gpus:
            self._shift_gpus(place, -place.gpu_millis)
        if place.mig:
            free, taken = self.mig.get(ask.mig_profile, []), place.mig
            self.mig[ask.mig_profile] = [index for index in free if index not in taken]

    def give(self, place: Place, ask: Resources) -> None:
        self._shift(ask, 1)
        if ask.gpu_count or ask.mig_count:
            self.gpu_slots -= 1
            self.gpu_shifts += 1
        if place.gpus:
            self._shift_gpus(place, place.gpu_millis)
        if place.mig:  # the node may have come back with fewer
            there = [index for index in place.mig if index < self.node.mig.get(ask.mig_profile, 0)]
            self.mig[ask.mig_profile] = sorted({*self.mig.get(ask.mig_profile, ()), *there})

    def _shift(self, ask: Resources, sign: int) -> None:
        self.slots += sign
        self.cpu_millis += sign * ask.cpu_millis
        self.memory_bytes += sign * (ask.memory_bytes + ask.shm_bytes)
        self.disk_bytes += sign * ask.disk_bytes

    def _shift_gpus(self, place: Place, millis: int) -> None:
        free = self.gpu_millis
        is_whole = len(place.gpus) == len(free) and place.gpus[-1] < len(free)  # the node may have come back with fewer
        if is_whole and abs(millis) == WHOLE_MILLIS and self._is_all_alike(millis < 0):
            # a whole node: what the loop below comes to
            self.whole_count += -len(free) if millis < 0 else len(free)
            self.gpu_millis = [0 if millis < 0 else WHOLE_MILLIS] * len(free)
            return
        for index in place.gpus:
            if index < len(free):
                before = free[index]
                free[index] = before + millis
                self.whole_count += (before + millis == WHOLE_MILLIS) - (before == WHOLE_MILLIS)

    def _is_all_alike(self, is_free: bool) -> bool:
        return self.whole_count == len(self.gpu_millis) if is_free else not any(self.gpu_millis)

    def free(self) -> tuple[Any, ...]:
        """All that is free, as one value: to compare, and to `restore` later."""
        mig = {profile: tuple(slices) for profile, slices in self.mig.items()} if self.mig else {}
        return (
            self.slots,
            self.cpu_millis,
            self.memory_bytes,
            self.disk_bytes,
            tuple(self.gpu_millis),
            self.whole_count,
            mig,
            self.is_closed,
            self.gpu_slots,
        )

    def restore(self, free: tuple[Any, ...]) -> None:
        """Exactly as it was when `free` was asked."""
        (
            self.slots,
            self.cpu_millis,
            self.memory_bytes,
            self.disk_bytes,
            millis,
            self.whole_count,
            mig,
            self.is_closed,
            self.gpu_slots,
        ) = free
        self.gpu_millis = list(millis)
        self.gpu_shifts += 1
        self.mig = {profile: list(slices) for profile, slices in mig.items()}

    def lacks(self, places: list[Place], ask: Resources) -> str:
        """Why these replicas do not fit on this node now; "" when they do."""
        if self.is_closed:
            return "takes nothing new"
        reason = unsuited(self.node, ask)
        if reason:
            return reason
        if self.room(ask) < len(places):
            reason = self._short_of(len(places), ask)
            if reason:
                return reason
        for place in places:
            if ask.gpu_count or ask.mig_count or place.gpus or place.mig:
                reason = self._lacks_gpus(places, ask)
                is_short = not reason and self.node.others is not NOTHING_USED and self.room(ask) < len(places)
                return "has GPUs that others use" if is_short else reason
        return ""

    def _short_of(self, count: int, ask: Resources) -> str:
        for wanted, there, what in (
            (count, self.slots, "slots"),
            (count * ask.cpu_millis, self.cpu_millis, "cpu"),
            (count * ask.held_memory_bytes, self.memory_bytes, "memory"),
            (count * ask.disk_bytes, self.disk_bytes, "disk"),
        ):
            if wanted > max(there, 0):
                return f"has {max(there, 0)} of {what} free, {wanted} are asked"
        return ""

    def _lacks_gpus(self, places: list[Place], ask: Resources) -> str:
        free, slices = list(self.gpu_millis), list(self.mig.get(ask.mig_profile, ()))
        for place in places:
            if len(set(place.gpus)) != ask.gpu_count or len(set(place.mig)) != ask.mig_count:
                return f"is asked for GPUs {place.gpus} and slices {place.mig}: not what a replica gets"
            if ask.gpu_count and place.gpu_millis != ask.gpu_millis:
                return f"is asked for {place.gpu_millis} thousandths of a GPU where a replica gets {ask.gpu_millis}"
            for index in place.gpus:
                if not 0 <= index < len(free) or free[index] < place.gpu_millis:
                    return f"has GPU {index} in use"
                free[index] -= place.gpu_millis
            for index in place.mig:
                if index not in slices:
                    return f"has slice {index} of {ask.mig_profile} in use"
                slices.remove(index)
        return ""


def without_others(node: Node) -> Node:
    """The node as if nobody else used it, and it were well: for what could ever fit."""
    node = node if node.others == NOTHING_USED else replace(node, others=NOTHING_USED)
    if not node.conditions:
        return node
    lasting = tuple(taint for taint in node.taints if taint not in node.conditions)
    return replace(node, taints=lasting, conditions={})


def condition_text(node: Node, tolerate: Collection[str] = ()) -> str:
    """How the node is, where that keeps work away which does not tolerate it; "" when nothing does."""
    return "; ".join([words for taint, words in node.conditions.items() if taint not in tolerate])


def could_host(node: Node, ask: Resources) -> bool:
    """Would `node`, empty, take one replica of `ask`? Static: model, GPU memory, rdma, MIG, labels, taints, sizes."""
    return misfit(node, ask) == ""


def unsuited(node: Node, ask: Resources) -> str:
    """What about the kind of `node`, whatever its size, keeps a replica of `ask` away; "" when nothing does."""
    for key, value in ask.node_labels:
        if node.labels.get(key) != value:
            return f"has no label {key}={value}"
    for taint in node.taints:
        if taint not in ask.tolerate:
            return f"has the taint {taint}"
    if ask.rdma and not node.rdma:
        return "has no rdma"
    if (ask.gpu_count or ask.mig_count) and ask.gpu_types and node.gpu_type not in ask.gpu_types:
        return f"has {node.gpu_type or 'no GPUs'}"
    if ask.gpu_memory_bytes and node.gpu_memory_bytes < ask.gpu_memory_bytes:
        return "has GPUs with less memory"
    return ""


def misfit(node: Node, ask: Resources) -> str:
    """The first static reason why `node` can never host a replica of `ask`; "" when it can."""
    reason = unsuited(node, ask)
    if reason:
        return reason
    if ask.mig_count and node.mig.get(ask.mig_profile, 0) < ask.mig_count:
        return f"offers too few slices {ask.mig_profile}" if node.mig else "offers no MIG profiles"
    for wanted, there, what in (
        (ask.gpu_count, node.gpu_count, "GPUs"),
        (ask.cpu_millis, node.cpu_millis, "cpu"),
        (ask.held_memory_bytes, node.memory_bytes, "memory"),
        (ask.disk_bytes, node.disk_bytes, "disk"),
        (1, node.slot_count, "slots"),
    ):
        if wanted > there:
            return f"has too few {what}" if what in ("GPUs", "slots") else f"has too little {what}"
    return ""
