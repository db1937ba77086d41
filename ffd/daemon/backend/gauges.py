"""The Prometheus gauges that describe the leader's state. A standby reports 0."""

from collections.abc import Callable
from functools import partial
from typing import get_args

from ffd.core.cluster.node_capacity import NodeCapacity
from ffd.daemon.running_term import RunningTerm
from ffd.daemon.telemetry import Metrics
from ffd.daemon.write_path.cleanup import STEPS
from ffd.plugins.interfaces.degradation import Kind


def register_gauges(
    metrics: Metrics, leader_term: Callable[[], RunningTerm | None], obstacle: Callable[[], str]
) -> None:
    """Register the gauges. `leader_term` returns None on a standby, and `obstacle` says why it cannot lead."""

    def node_capacities(term: RunningTerm) -> list[NodeCapacity]:
        return term.state.capacity.order

    def gauge(name: str, text: str, read: Callable[[RunningTerm], int]) -> None:
        metrics.gauge(name, text, lambda: read(term) if (term := leader_term()) else 0)

    gauge("ffd_leading", "1 while this daemon is the leader", lambda term: 1)
    metrics.gauge(
        "ffd_degraded",
        "1 while the storage or the runtime is failing",
        lambda: int(bool(term.degraded if (term := leader_term()) else obstacle())),
    )
    gauge("ffd_inbox_depth", "Commands and reports waiting to be processed", lambda term: len(term.inbox))
    gauge("ffd_live_workflows", "Workflows in memory", lambda term: len(term.state.workflows))
    gauge("ffd_live_items", "Items and waiting tasks in active workflows", lambda term: term.state.item_count)
    gauge("ffd_ready_items", "Pending items in the ready queue", lambda term: term.ready_count())
    gauge("ffd_reserved_attempts", "Attempts with allocated resources", lambda term: term.state.allocation_count)
    gauge("ffd_nodes", "Nodes in the cluster", lambda term: len(term.state.capacity.nodes))
    gauge("ffd_closed_nodes", "Nodes that accept no new tasks", lambda term: term.state.capacity.unschedulable_count)
    gauge(
        "ffd_gpus",
        "GPUs in the cluster",
        lambda term: sum(node_capacity.node.gpu_count for node_capacity in node_capacities(term)),
    )
    gauge(
        "ffd_free_gpus",
        "GPUs with no allocations",
        lambda term: sum(max(node_capacity.whole_count, 0) for node_capacity in node_capacities(term)),
    )
    gauge("ffd_stale_reports", "Reports received from superseded attempts", lambda term: term.state.stale_count)
    gauge("ffd_watchers", "Open watch streams", lambda term: len(term.publisher))
    gauge("ffd_timers", "Active timers", lambda term: len(term.timers))
    gauge("ffd_launch_backlog", "Attempts waiting for a launcher worker", lambda term: len(term.launcher))
    gauge(
        "ffd_retention_overdue_seconds",
        "Time since the oldest workflow that retention has yet to remove expired",
        lambda term: term.cleanup.overdue_ms() // 1000,
    )

    def has_problem(kind: Kind) -> bool:
        if term := leader_term():
            return kind in term.problems()
        return kind == "takeover" and bool(obstacle())

    kinds = {kind: partial(has_problem, kind) for kind in get_args(Kind)}
    metrics.gauges("ffd_daemon_problem", "1 while a problem of this kind degrades the daemon", "kind", kinds)

    def is_failing(step: str) -> bool:
        return (term := leader_term()) is not None and term.cleanup.is_failing(step)

    steps = {step: partial(is_failing, step) for step in STEPS}
    metrics.gauges("ffd_cleanup_failing", "1 while a step of the cleanup fails", "step", steps)
