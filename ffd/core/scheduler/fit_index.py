"""Rooms: for one kind of request, how many replicas each node holds now and how good the node is. As vectors that
follow the books of `core.cluster.capacity`: only nodes that changed are looked at again.

Called by `place`. Kept in `ClusterCapacity.memo` between cycles, bounded in number. Never here: gangs and topology
(place), or what makes a node good (score).
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import msgspec
import numpy as np
from numpy.typing import NDArray

from ffd.core.cluster.capacity import ClusterCapacity, misfit
from ffd.core.cluster.gpu_assignment import assign
from ffd.core.cluster.topology import Level
from ffd.core.model import Place
from ffd.core.scheduler.capacity_arrays import CapacityArrays
from ffd.core.scheduler.scoring import Scorer, scorer_of
from ffd.core.spec import Resources

Ints = NDArray[np.int64]
Models = tuple[str, ...] | None  # GPU models that may be used; None = any

REQUESTS_MOST_COUNT = 512  # kinds of requests whose vectors are kept; the one not used for longest goes first


class FitVectors:
    """The vectors of one kind of request. `room[k]`: replicas that node k holds now; `capacity[k]`: that it would hold
    if it were empty; `score[k]`: the higher the better, -inf where there is no room; `total`: the sum of `room`;
    `having[n]`: nodes with room for just n."""

    __slots__ = (
        "_best",
        "_domains",
        "_mirror",
        "_scorer",
        "_seen",
        "_stamp",
        "ask",
        "capacity",
        "having",
        "hosts",
        "room",
        "score",
        "space",
        "total",
        "used_at",
    )

    def __init__(
        self, space: ClusterCapacity, mirror: CapacityArrays, scorer: Scorer, ask: Resources, models: Models
    ) -> None:
        self.space, self.ask = space, ask
        self._mirror, self._scorer = mirror, scorer
        self.hosts = _hosts(space, mirror, ask, models)
        count = len(space.order)
        self.room: Ints = np.zeros(count, np.int64)
        self.score: NDArray[np.float64] = np.full(count, -np.inf)
        self.total = 0
        self.used_at = 0
        self._best: tuple[int, float] | None = None  # the node with the best score, once somebody asked
        self._seen = -1  # `ClusterCapacity.change_count` up to which these vectors are right
        self._stamp = -1  # of the scorer: what it knows of recent requests
        self._domains: dict[str, Ints] = {}  # level -> room of each domain
        self.capacity: Ints = mirror.room_when_empty(ask) * self.hosts
        self.having: list[int] = []

    def follow(self) -> None:
        """Be right about what is free now."""
        space = self.space
        stamp = self._scorer.stamp
        changed = space.changed_since(self._seen) if self._seen >= 0 and stamp == self._stamp else None
        if changed is None:
            self._best = None
            self._all()
        elif changed:
            unique = dict.fromkeys(changed)
            if len(unique) <= self._scorer.few_count:
                for index in unique:
                    self._one(index)
            else:
                self._best = None
                self._many(np.array(list(unique), np.int64))
        self._seen, self._stamp = space.change_count, stamp

    def _all(self) -> None:
        self._mirror.follow()
        self.room = self._mirror.room(self.ask, slice(None))
        self.room[~self.hosts] = 0
        self.total = int(self.room.sum())
        self._count()
        self._domains.clear()
        self.score = np.full(len(self.room), -np.inf)
        self._judge(np.flatnonzero(self.room))

    def _many(self, at: Ints) -> None:
        self._mirror.follow()
        room = self._mirror.room(self.ask, at)
        room[~self.hosts[at]] = 0
        before = self.room[at]
        more = room - before
        self.total += int(more.sum())
        for word, sums in self._domains.items():
            np.add.at(sums, self.space.topology.level(word).ids[at], more)
        self.room[at] = room
        self._count()
        self.score[at[room == 0]] = -np.inf
        self._judge(at[room > 0])

    def _count(self) -> None:
        self.having = np.bincount(self.room, minlength=int(self.capacity.max(initial=0)) + 1).tolist()

    def _judge(self, at: Ints) -> None:
        if at.size:
            self.score[at] = self._scorer.scores(self.ask, at)

    def _one(self, index: int) -> None:
        one = self.space.order[index]
        room = one.room(self.ask) if self.hosts[index] else 0
        before = int(self.room[index])
        more = room - before
        if more:
            self.room[index] = room
            self.total += more
            self.having[before] -= 1
            self.having[room] += 1
            for word, sums in self._domains.items():
                sums[self.space.topology.level(word).ids[index]] += more
        self._rate(index, self._scorer.score(one, self.ask) if room else -inf)

    def _rate(self, index: int, score: float) -> None:
        """Its score from now on. The best node mostly stays the best: what it takes makes it fit tighter."""
        self.score[index] = score
        if self._best is not None:
            best, most = self._best
            if score > most or (score == most and index <= best):
                self._best = index, score
            elif index == best:
                self._best = None

    def best(self) -> int:
        """The node with the best score, of equals the first. Only where there is room."""
        if self._best is None:
            index = int(self.score.argmax())
            self._best = index, float(self.score[index])
        return self._best[0]

    def domain_rooms(self, level: Level) -> Ints:
        """Room of each domain of the level."""
        found = self._domains.get(level.word)
        if found is None:
            found = np.bincount(level.ids, weights=self.room, minlength=level.count).astype(np.int64)
            self._domains[level.word] = found
        return found

    def places(self, index: int, replicas: int) -> Sequence[Place]:
        """Places for so many replicas on one node, with the GPUs that suit best."""
        return assign(self.space.order[index], self.ask, replicas, self._scorer.shared)


def _hosts(space: ClusterCapacity, mirror: CapacityArrays, ask: Resources, models: Models) -> NDArray[np.bool_]:
    """Which nodes could hold a replica when empty."""
    rest, labels = (ask, ()) if not ask.node_labels else (_without_labels(ask), ask.node_labels)
    takes_gpus = bool(ask.gpu_count or ask.mig_count)
    by_kind = [
        not misfit(node, rest) and (models is None or not takes_gpus or node.gpu_type in models)
        for node in mirror.kind_nodes
    ]
    hosts = np.array(by_kind, bool)[mirror.kinds] if by_kind else np.zeros(0, bool)
    for index in np.flatnonzero(hosts).tolist() if labels else ():
        has = space.order[index].node.labels
        hosts[index] = all(has.get(key) == value for key, value in labels)
    return hosts


def _without_labels(ask: Resources) -> Resources:
    return msgspec.structs.replace(ask, node_labels=())


class Finder:
    """The rooms of all recent requests of one Space."""

    __slots__ = ("_clock", "_rooms", "_space", "mirror", "scorer")

    def __init__(self, space: ClusterCapacity) -> None:
        self._space = space
        self.mirror = CapacityArrays(space)
        self.scorer = scorer_of(space, self.mirror)
        self._rooms: dict[tuple[Resources, Models], FitVectors] = {}
        self._clock = 0  # counts look-ups

    def rooms(self, ask: Resources, models: Models) -> FitVectors:
        """The rooms of a request, right about what is free now."""
        found = self._rooms.get((ask, models))
        if found is None:
            if len(self._rooms) >= REQUESTS_MOST_COUNT:
                del self._rooms[min(self._rooms, key=lambda key: self._rooms[key].used_at)]
            found = self._rooms[ask, models] = FitVectors(self._space, self.mirror, self.scorer, ask, models)
        self._clock += 1
        found.used_at = self._clock
        found.follow()
        return found


def finder_of(space: ClusterCapacity) -> Finder:
    """The finder that belongs to these books."""
    found = space.memo
    if found is None:
        found = space.memo = Finder(space)
    assert isinstance(found, Finder)
    return found


def tight_nodes(space: ClusterCapacity, ask: Resources) -> frozenset[str]:
    """Names of the nodes on which what holds no GPUs may be in the way of such replicas with GPUs."""
    mirror = finder_of(space).mirror
    mirror.follow()
    return frozenset(space.order[index].node.name for index in mirror.tight(ask).tolist())


def is_tight(space: ClusterCapacity, ask: Resources) -> bool:
    """Is there any such node?"""
    mirror = finder_of(space).mirror
    mirror.follow()
    return bool(mirror.tight(ask).size)
