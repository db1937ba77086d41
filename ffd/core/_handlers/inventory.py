"""Turn the runtime's list of nodes into events."""

from __future__ import annotations

from ffd.core import events as ev
from ffd.core import reports
from ffd.core._handlers.step_context import StepContext
from ffd.core.model import Node

FEW_NODES_COUNT = 16  # an inventory up to this size is always stored in full


def inventory_reported(work: StepContext, report: reports.InventoryReported) -> None:
    """Record changes to the list of cluster nodes.

    Usually, the emitted event contains only the changed nodes. From time to time it contains the full list instead, so
    that the event log can be trimmed without losing track of any node. For a small cluster, the full list is always
    recorded.
    """
    state = work.state
    nodes = report.nodes
    if nodes == state.nodes:
        return

    changed, removed = _difference(state.nodes, nodes)
    changes_since_full_list = state.updated_count + len(changed) + len(removed)
    needs_migration = not state.has_node_rows  # Storage format 1 had no row per node.
    if changes_since_full_list >= len(nodes) or len(nodes) <= FEW_NODES_COUNT or needs_migration:
        work.emit(ev.NodesChanged(nodes))
    else:
        work.emit(ev.NodesUpdated(changed, removed))


def _difference(before: tuple[Node, ...], now: tuple[Node, ...]) -> tuple[tuple[Node, ...], tuple[str, ...]]:
    """Compare the old node list (`before`) with the new one (`now`). Return (new or changed nodes, removed names).

    Both lists are sorted and share most of their `Node` objects. For speed, identical objects at the start and the end
    of the lists are skipped.
    """
    shorter = min(len(before), len(now))
    prefix_count = 0
    while prefix_count < shorter and before[prefix_count] is now[prefix_count]:
        prefix_count += 1
    suffix_count = 0
    while suffix_count < shorter - prefix_count and before[-1 - suffix_count] is now[-1 - suffix_count]:
        suffix_count += 1

    # Match the remaining nodes by name. The old nodes that are left without a match were removed.
    unmatched = {node.name: node for node in before[prefix_count : len(before) - suffix_count]}
    changed = []
    for node in now[prefix_count : len(now) - suffix_count]:
        old = unmatched.pop(node.name, None)
        if old is not node and old != node:  # The identity test only saves time.
            changed.append(node)
    return tuple(changed), tuple(unmatched)
