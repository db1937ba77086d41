"""What is free on each node: an index over nodes and reservations, exact at all times (S7), and trials on it.

Taken and given back by `State.apply` only; read by `core.schedule`. A *trial* (a plan, a what-if) takes and gives on
the same books and leaves no trace. Never here: where to place something.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable, Iterable
from types import TracebackType
from typing import Any, Self

from ffd.core.cluster.node_capacity import NodeSpace, could_host, misfit, without_others
from ffd.core.cluster.request_mix import Mix
from ffd.core.cluster.topology import Topology, domain_of
from ffd.core.model import Node, Place
from ffd.core.policy import Policy
from ffd.core.spec import Resources

__all__ = ["ClusterCapacity", "NodeSpace", "Trial", "could_host", "misfit"]

CHANGES_LEAST_COUNT = 1024  # changes that are remembered for those who follow, at least


class ClusterCapacity:
    """All nodes by name, in the order of the inventory. `version` grows whenever something may have become free.

    `closed` says why a node takes nothing new; it may name nodes that are not there (yet). `ending`: nodes that have an
    end; `unwell`: those with `Node.conditions`. `memo` belongs to the finder of places: what it keeps from one search
    to the next. `mix`: what is asked for these days. `verdicts`: of this inventory, empty, by request (explain)."""

    __slots__ = (
        "_changes",
        "_changes_most_count",
        "_dropped_count",
        "_emptied",
        "_trials",
        "closed",
        "ending",
        "inventory_version",
        "memo",
        "mix",
        "nodes",
        "order",
        "policy",
        "topology",
        "unwell",
        "verdicts",
        "version",
    )

    def __init__(self, policy: Policy | None = None) -> None:
        self.policy = policy or Policy()
        self.nodes: dict[str, NodeSpace] = {}
        self.order: list[NodeSpace] = []  # the same, by index
        self.ending: list[NodeSpace] = []
        self.unwell: list[NodeSpace] = []
        self.closed: dict[str, str] = {}
        self.topology = Topology((), self.policy.levels)
        self.version = 0
        self.inventory_version = 0  # grows when other nodes may be used than before
        self.memo: Any = None
        self.mix = Mix()
        self.verdicts: dict[Hashable, str] = {}
        self._emptied: ClusterCapacity | None = None
        self._trials: list[Trial] = []
        self._changes: list[int] = []  # indices of nodes, oldest change first
        self._dropped_count = 0
        self._changes_most_count = CHANGES_LEAST_COUNT

    # ------------------------------------------------------------------------------------------------------ writing

    def take(self, places: tuple[Place, ...], ask: Resources) -> None:
        for place in places:
            space = self.nodes.get(place.node)
            if space is not None:
                self._touch(space)
                space.take(place, ask)

    def give(self, places: tuple[Place, ...], ask: Resources) -> None:
        for place in places:
            space = self.nodes.get(place.node)
            if space is not None:
                self._touch(space)
                space.give(place, ask)
        self.version += 1

    def close(self, name: str, why: str) -> None:
        """The node takes nothing new; what is there stays."""
        self._keep_closed()
        self.closed[name] = why
        self._mark([name])

    def open(self, name: str) -> None:
        self._keep_closed()
        if self.closed.pop(name, None) is not None:
            self._mark([name])
            self.version += 1
            self.inventory_version += 1

    def replace(self, nodes: tuple[Node, ...]) -> frozenset[str]:
        """A new inventory. A node that is as it was keeps its books. Returns those (only to be asked) that are new or
        otherwise: everything is free there, and the caller takes what is reserved again. Not within a trial."""
        assert not self._trials, "the inventory changed within a trial"
        before = self.nodes
        order = [self._books(before.get(node.name), node, index) for index, node in enumerate(nodes)]
        self._set_order(order, {one.node.name: one for one in order})
        return frozenset(one.node.name for one in self.order if before.get(one.node.name) is not one)

    def _set_order(self, order: list[NodeSpace], by_name: dict[str, NodeSpace]) -> None:
        """These books are the inventory from now on, each at its index."""
        nodes = [one.node for one in order]
        self.order, self.nodes = order, by_name
        self.ending = [one for one in order if one.node.ends_at_ms]
        self.unwell = [one for one in order if one.node.conditions]
        self.topology = Topology(nodes, self.policy.levels)
        self.memo = None
        self.verdicts = {}
        if self._emptied is not None:
            self._emptied.replace(tuple(map(without_others, nodes)))
        self._dropped_count += len(self._changes)
        self._changes = []
        self._changes_most_count = CHANGES_LEAST_COUNT + 4 * len(nodes)
        self.version += 1
        self.inventory_version += 1

    def update(self, nodes: tuple[Node, ...], removed: tuple[str, ...]) -> frozenset[str]:
        """These nodes came or are otherwise now, those are gone, all others are as they were. Returns what `replace`
        does. Mostly others use another part of some nodes: that costs no more than these."""
        assert not self._trials, "the inventory changed within a trial"
        known = self.nodes
        if not removed and all(one.name in known and known[one.name].is_same_machine(one) for one in nodes):
            for node in nodes:
                self._touch(known[node.name])
                known[node.name].adopt(node)
            self.ending = [one for one in self.order if one.node.ends_at_ms]
            self.version += 1
            return frozenset()
        order, by_name = list(self.order), dict(known)
        for index in sorted((known[name].index for name in removed if name in known), reverse=True):
            del by_name[order.pop(index).node.name]
        came = False
        for node in nodes:
            one = self._books(None, node, 0)
            at = bisect_left(order, node.name, key=_name_of)
            if at < len(order) and order[at].node.name == node.name:
                order[at] = by_name[node.name] = one
            else:
                order.insert(at, one)
                came = True
        if came:
            by_name = {one.node.name: one for one in order}
        for index, one in enumerate(order):
            one.index = index
        self._set_order(order, by_name)
        return frozenset(node.name for node in nodes)

    def _books(self, known: NodeSpace | None, node: Node, index: int) -> NodeSpace:
        if known is None or (known.node is not node and known.node != node):
            known = NodeSpace(node, index)
            known.is_closed = node.name in self.closed
        known.node, known.index = node, index
        return known

    def with_more(self, nodes: tuple[Node, ...]) -> ClusterCapacity:
        """The same books for a larger cluster, for a what-if: to be written in a trial of its own only."""
        larger = ClusterCapacity(self.policy)
        larger.closed, larger.mix = dict(self.closed), self.mix
        more = [larger._books(None, node, len(self.order) + k) for k, node in enumerate(nodes)]
        larger.order = [*self.order, *more]
        larger.ending, larger.unwell = self.ending, self.unwell
        larger.nodes = {**self.nodes, **{one.node.name: one for one in more}}
        larger.topology = Topology([one.node for one in larger.order], self.policy.levels)
        larger.verdicts = {request: why for request, why in self.verdicts.items() if not why}  # they fit still
        larger._emptied = self._emptied and self._emptied.with_more(nodes)
        larger._changes_most_count = CHANGES_LEAST_COUNT + 4 * len(larger.order)
        larger.version, larger.inventory_version = self.version + 1, self.inventory_version + 1
        return larger

    def _touch(self, space: NodeSpace) -> None:
        """What is free on this node is about to change."""
        if self._trials:
            self._trials[-1].keep(space)
        changes = self._changes
        changes.append(space.index)
        if len(changes) > self._changes_most_count:
            self._dropped_count += len(changes)
            self._changes = []

    def _touch_again(self, indices: list[int]) -> None:
        """These are again as they were: also a change for those who follow, but nothing for a trial to keep."""
        self._changes += indices

    def _mark(self, names: Iterable[str]) -> None:
        """Whether these are closed is another now."""
        for name in names:
            space = self.nodes.get(name)
            if space is not None:
                space.is_closed = name in self.closed
                self._changes.append(space.index)

    def _keep_closed(self) -> None:
        if self._trials:
            self._trials[-1].keep_closed()

    # ------------------------------------------------------------------------------------------------------ reading

    @property
    def shut_count(self) -> int:
        """Nodes that take nothing new, whoever says so."""
        return len({*self.closed, *(one.node.name for one in self.unwell)})

    @property
    def change_count(self) -> int:
        """How often a node changed so far: where one who follows the changes stands."""
        return self._dropped_count + len(self._changes)

    def changed_since(self, count: int) -> list[int] | None:
        """Indices of the nodes that changed after `change_count` was `count` (some more than once); None = not known
        any more: any may have."""
        at = count - self._dropped_count
        return self._changes[at:] if at >= 0 else None

    def domain(self, name: str, word: str) -> str:
        """The domain of a node at a topology level; see `topology.domain_of`."""
        return domain_of(self.nodes[name].node, word, self.policy.levels)

    def emptied(self) -> ClusterCapacity:
        """The same inventory with everything free and open: for what could ever fit. Made once; not to be written."""
        if self._emptied is None:
            self._emptied = ClusterCapacity(self.policy)
            self._emptied.replace(tuple(without_others(one.node) for one in self.order))
        return self._emptied

    def fits(self, places: tuple[Place, ...], ask: Resources) -> str:
        """Why these replicas do not fit now, where they say; "" when they do. Exact: closed nodes, taints, indices,
        fractions."""
        if len(places) == 1:
            return self._fits_there(places[0].node, list(places), ask)
        by_node: dict[str, list[Place]] = {}
        for place in places:
            by_node.setdefault(place.node, []).append(place)
        return next(filter(None, (self._fits_there(name, there, ask) for name, there in by_node.items())), "")

    def _fits_there(self, name: str, places: list[Place], ask: Resources) -> str:
        space = self.nodes.get(name)
        reason = "is not in the inventory" if space is None else space.lacks(places, ask)
        return f"{name} {reason}" if reason else ""

    def trial(self) -> Trial:
        """`with space.trial() as trial:` what is taken, given, closed and opened inside is undone at its end."""
        return Trial(self)


def _name_of(space: NodeSpace) -> str:
    return space.node.name


class Trial:
    """Changes that are undone, exactly; trials nest. Books are remembered as they were when first touched; which nodes
    were closed, once for all."""

    __slots__ = ("_closed", "_saved", "_space", "_versions", "close", "give", "open", "take")

    def __init__(self, space: ClusterCapacity) -> None:
        self._space = space
        self.take, self.give, self.close, self.open = space.take, space.give, space.close, space.open

    def __enter__(self) -> Self:
        self._saved: dict[int, tuple[Any, ...]] = {}
        self._closed: dict[str, str] | None = None
        self._versions = self._space.version, self._space.inventory_version
        self._space._trials.append(self)
        return self

    def keep(self, space: NodeSpace) -> None:
        if space.index not in self._saved:
            self._saved[space.index] = space.free()

    def keep_closed(self) -> None:
        if self._closed is None:
            self._closed = dict(self._space.closed)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        space = self._space
        innermost = space._trials.pop()
        assert innermost is self, "trials end in the reverse order of their beginning"
        for index, free in self._saved.items():
            space.order[index].restore(free)
        space._touch_again(list(self._saved))
        if self._closed is not None:
            inside, space.closed = space.closed, self._closed
            space._mark(name for name in {**inside, **space.closed} if (name in inside) != (name in space.closed))
        space.version, space.inventory_version = self._versions
