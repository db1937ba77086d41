"""The data types of `ffd nodes --failures`."""

import msgspec

__all__ = ["AwaitedNode", "NodeFailureReport", "NodeFailures"]


class NodeFailures(msgspec.Struct, frozen=True, kw_only=True):
    """The failures of one node in a period. The node may have left the cluster since.

    Attributes:
        failures: The number of failures that ffd attributed to the node, by cause. Each loss of the node counts once.
        quarantine_count: How often the node, or some of its GPUs, were quarantined.
        last_at_ms: The time of the latest failure, quarantine or problem.
        problems: The number of problems that the node had in the period, by kind, such as `gpu-lost`.
    """

    node: str
    failures: dict[str, int] = {}
    quarantine_count: int = 0
    last_at_ms: int = 0
    problems: dict[str, int] = {}


class AwaitedNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node that hung gangs waited for in a period. That is not a failure, because a program can cause it too.

    Attributes:
        hang_count: The number of `awaited` verdicts that named the node.
        run_count: The number of runs that these belong to.
        last_at_ms: The time of the latest one.
    """

    node: str
    hang_count: int = 0
    run_count: int = 0
    last_at_ms: int = 0


class NodeFailureReport(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes that failed in a period, with the most failures first.

    Attributes:
        omitted_count: The number of further nodes, beyond `limits.page_count`.
        awaited: The nodes that hung gangs waited for, with the most hangs first, up to the same limit.
    """

    nodes: tuple[NodeFailures, ...] = ()
    omitted_count: int = 0
    awaited: tuple[AwaitedNode, ...] = ()
