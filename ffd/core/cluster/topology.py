"""Cluster topology: group nodes into domains according to their labels.

A level is a way to partition the cluster, such as by NVLink group, rack, block or zone. A domain is one part, such as a
specific rack. Domains are numbered so that placement can process them as arrays.

Only placement builds a `Level`. numpy is imported there, so that reading the saved state does not load it.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from ffd.core.model import Node

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray


SAME_NODE = "same-node"


def domain_of(node: Node, word: str, levels: Mapping[str, str]) -> str:
    """Return the name of the group of nodes (domain) that contains `node` at one topology level.

    `word` is the level's name in workflow files. For example, the result for `same-rack` is the node's rack.

    `levels` maps each level name to the node label that holds the domain name. If `word` is not in `levels`, it is used
    as the label. A node without the label forms its own domain.
    """
    if word == SAME_NODE:
        return node.name
    return node.labels.get(levels.get(word, word)) or f"node:{node.name}"


class Level:
    """One way to divide the nodes into groups (domains), such as by rack. Domains are numbered in name order.

    Attributes:
        word: The level's name in workflow files.
        names: The sorted domain names.
        ids: Each node's domain number, by node index.
    """

    __slots__ = ("_members", "ids", "names", "word")

    def __init__(self, word: str, nodes: Sequence[Node], levels: Mapping[str, str]) -> None:
        import numpy as np

        self.word = word
        label = levels.get(word, word)
        if word == SAME_NODE:
            node_domains = [node.name for node in nodes]
        else:  # This inlines `domain_of` to avoid a function call per node.
            node_domains = [node.labels.get(label) or f"node:{node.name}" for node in nodes]
        self.names = sorted(dict.fromkeys(node_domains))
        id_by_name = {name: k for k, name in enumerate(self.names)}
        self.ids: NDArray[np.int64] = np.array([id_by_name[name] for name in node_domains], dtype=np.int64)
        self._members: dict[int, NDArray[np.int64]] = {}

    @property
    def count(self) -> int:
        return len(self.names)

    @property
    def is_labelled(self) -> bool:
        """Whether at least one node has the label for this level."""
        return not all(name.startswith("node:") for name in self.names)

    def members(self, domain: int) -> NDArray[np.int64]:
        """Return the indices of the nodes in one topology domain, such as a rack, in inventory order."""
        indices = self._members.get(domain)
        if indices is None:
            indices = self._members[domain] = (self.ids == domain).nonzero()[0]
        return indices


class Topology:
    """The ways to group the cluster's nodes, such as by rack or by zone. Each `Level` is built on first use."""

    __slots__ = ("_labels", "_levels", "_nodes", "_useful")

    def __init__(self, nodes: Sequence[Node], words: Mapping[str, str]) -> None:
        self._nodes, self._labels = nodes, words
        self._levels: dict[str, Level] = {}
        self._useful: list[Level] | None = None

    def level(self, word: str) -> Level:
        level = self._levels.get(word)
        if level is None:
            level = self._levels[word] = Level(word, self._nodes, self._labels)
        return level

    def useful(self) -> list[Level]:
        """Return the topology levels that matter for placement, from narrowest to widest, e.g. rack before zone.

        A level does not matter if it puts all nodes in one group, or each node in a separate group.
        """
        if self._useful is None:
            levels = [self.level(word) for word in self._labels]
            nontrivial = [level for level in levels if 1 < level.count < len(self._nodes)]
            self._useful = sorted(nontrivial, key=lambda level: -level.count)
        return self._useful
