"""Keep gangs off nodes that would expire before the gang finishes.

A runtime can report an expiry time for a node, such as a spot instance or a node leased from a batch system. A
scheduled drain counts as an expiry too. If a node expires in two hours:

* A gang that takes three hours cannot start there.
* A gang that takes one hour can start there.
* A gang with an unknown duration can start there too. It is retried if the expiry interrupts it.

Durations are declared in the workflow file or learned from earlier runs (see `_workflow.duration_estimates`).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ffd.core._cluster.batch_pools import needed_ms
from ffd.core._queue.groups import (
    ENTRY_TASK,
    ENTRY_WORKFLOW,
    Entry,
    Shape,
)
from ffd.core._quota.tenant_rules import capped_duration_ms
from ffd.core._scheduler.backfill import Reservation, reserve
from ffd.core._scheduler.pending_item import time_until_text
from ffd.core._state.apply import State
from ffd.core._text import duration_text
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.spec import Task

MAX_SEARCHES = 4  # Each new search excludes the nodes that expired too early for the previous result.


def _duration_ms(state: State, live: LiveWorkflow, task: Task) -> int:
    """Return the time that nodes must have left. On a batch system, that can be less than the task's duration."""
    duration_ms = estimate_ms(state, live, task)
    return needed_ms(state.capacity, task, duration_ms) if state.capacity.batch_pools else duration_ms


def estimate_ms(state: State, live: LiveWorkflow, task: Task) -> int:
    return capped_duration_ms(live.tenant, state.duration_estimates.duration_ms(live.series, task))


@contextmanager
def exclude_expiring_nodes(state: State, live: LiveWorkflow, task: Task, now_ms: int) -> Iterator[bool]:
    """Temporarily mark the nodes that would expire before the task finishes as unschedulable.

    The context manager yields True if it excluded at least one node.
    """
    duration_ms = _duration_ms(state, live, task)
    capacity = state.capacity
    too_early = [
        node_capacity
        for node_capacity in capacity.expiring
        if capacity.ends_at_ms(node_capacity.node) <= now_ms + duration_ms and not node_capacity.is_closed
    ]
    if not too_early:
        yield False
        return
    verb = "needs" if capacity.batch_pools else "takes"
    duration_note = f", but the task {verb} {duration_text(duration_ms)}" if duration_ms else ""
    with capacity.trial() as trial:
        for node_capacity in too_early:
            node, ends_at_ms = node_capacity.node, capacity.ends_at_ms(node_capacity.node)
            verb = "expires" if ends_at_ms == node.ends_at_ms else "is drained"
            trial.close(node.name, f"{verb} {time_until_text(ends_at_ms, now_ms)}{duration_note}")
        yield True


def reserve_before_expiry(
    state: State, entry: Entry, shape: Shape, domains: frozenset[str], models: tuple[str, ...] | None, now_ms: int
) -> Reservation | None:
    """Compute the earliest reservation on nodes that will not expire before the gang finishes, or return None."""
    if not state.capacity.expiring:
        return reserve(state, entry, shape, domains, models, now_ms)
    live = state.workflows[entry[ENTRY_WORKFLOW]]
    duration_ms = _duration_ms(state, live, live.dag.tasks[live.dag.names[entry[ENTRY_TASK]]])
    with state.capacity.trial() as trial:
        for _ in range(MAX_SEARCHES):
            reservation = reserve(state, entry, shape, domains, models, now_ms)
            if reservation is None:
                return None
            nodes = {place.node for place in reservation.places}  # membership tests only
            expiring = [node_capacity for node_capacity in state.capacity.expiring if node_capacity.node.name in nodes]
            too_early = [
                node_capacity
                for node_capacity in expiring
                if state.capacity.ends_at_ms(node_capacity.node) <= reservation.start_at_ms + duration_ms
            ]
            if not too_early:
                return reservation
            for node_capacity in too_early:
                trial.close(node_capacity.node.name, "ends too early")
    return None
