"""End the replicas whose nodes have failed. `inventory.node_loss` decides when a node is lost."""

from collections.abc import Callable, Iterator

from ffd.plugins.runtime.kubernetes.inventory.nodes import Nodes
from ffd.plugins.runtime.kubernetes.replica import Replica


class NodeFailures:
    """The reactions to a node's failure.

    Args:
        replicas: Returns the replicas that have not ended.
        lose: Ends a replica as lost, for the given reason.
    """

    def __init__(self, replicas: Callable[[], Iterator[Replica]], lose: Callable[[Replica, str], None]) -> None:
        self._replicas = replicas
        self._lose = lose

    def on_lost(self, node: str, reason: str) -> None:
        for replica in self._replicas():
            if replica.pod.spec.node_name == node:
                self._lose(replica, reason)

    def on_silent(self, node: str, reason: str) -> None:
        """End the replicas of an unreachable node whose pods are being deleted. The others may survive the outage."""
        for replica in self._replicas():
            if replica.pod.spec.node_name == node and replica.pod.metadata.deletion_timestamp:
                self._lose(replica, reason)

    def on_synced(self, nodes: Nodes) -> None:
        """End the replicas whose nodes were deleted or became unreachable while no daemon was running."""
        for replica in self._replicas():
            if (node := replica.pod.spec.node_name) and not nodes.exists(node):
                self._lose(replica, f"node {node} is no longer in the cluster")
            elif replica.pod.metadata.deletion_timestamp and nodes.is_unreachable(node):
                self._lose(replica, f"node {node} is not responding")
