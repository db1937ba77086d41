"""Recovery holds: a failed multi-node gang keeps its nodes and quota until its next attempt starts (invariant L9).

Without a hold, pending jobs take the gang's nodes during its backoff, and it waits until the cluster has drained again.
For example, a gang runs on n1 to n3, and other jobs fill n4 and n5:

    10:00  n3 is lost. The gang keeps n1 and n2. n4 runs the fewest attempts, so it gets no new ones.
    10:20  The job on n5 happens to end first. The gang restarts on n1, n2 and n5, and n4 is open again.

For other gangs, held resources are simply in use: the scheduler allocates them in a dry run (`set_aside`). Those gangs
therefore backfill, reserve and preempt as they would if the gang were still running. A gang that could preempt the
running gang may take the resources (`recovery_overrides`), which ends the hold.

The item's row stores the failed placement (`Item.recovery`). `recovery_plan` derives the hold from it, and
`_handlers.recovery` starts and ends holds.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from ffd.core._queue.groups import Lane, QueueKey
from ffd.core._quota.admission import QuotaBlock, check_quota
from ffd.core._quota.tenant_tree import Tenant
from ffd.core._resources import Amounts
from ffd.core._role_request import RoleRequest
from ffd.core._state.apply import State
from ffd.core._workflow.live import LiveWorkflow
from ffd.core._workflow.retry_rules import has_made_progress, will_retry
from ffd.core.model import IDLE_TIMEOUT, REQUEUED_CAUSES, Attempt, AttemptId, Cause, Item, Place
from ffd.core.spec import Resources, Task

MAX_HOLDS_IN_A_ROW: Final = 3  # without progress in between, so that a crash loop does not keep its nodes
MAX_BACKOFF_MS: Final = 600_000  # A gang with a longer retry delay gets no hold.
HELD_REASON: Final = "is kept for a gang that is recovering from a failure"
AVOIDED_REASON: Final = "has had a recent hardware failure"


class RecoveryHold(NamedTuple):
    """The nodes and quota that are currently set aside for a recovering gang.

    Attributes:
        attempt: The attempt that failed.
        by_node: The replicas that have room, on surviving nodes or on free replacements.
        awaited: The busy nodes that get no new work, so that they can replace missing nodes.
        missing_count: How many nodes the gang still needs. This exceeds `awaited` if no node could replace some.
        avoided: The nodes that may be broken, on which the gang does not restart.
        usage: The quota that the gang will use.
        inventory_version: The version of the node inventory for which the hold was planned.
        ask: The request of the replicas in `places`.
    """

    key: QueueKey
    attempt: AttemptId
    live: LiveWorkflow
    task: Task
    by_node: dict[str, list[Place]]
    awaited: tuple[str, ...]
    missing_count: int
    avoided: tuple[str, ...]
    usage: Amounts
    until_at_ms: int
    inventory_version: int
    ask: Resources

    @property
    def places(self) -> tuple[Place, ...]:
        return tuple(place for places in self.by_node.values() for place in places)


# ------------------------------------------------------------------------------------------------------ Who gets a hold


def deserves_hold(state: State, item: Item, attempt: Attempt, cause: Cause, *, has_progressed: bool) -> bool:
    """Return whether a gang that will run again keeps its place after `attempt` has ended with `cause`."""
    if not state.policy.recovery_ms or all(place.node == attempt.places[0].node for place in attempt.places):
        return False  # Any free node will do for a gang on one node.
    if item.recoveries_count >= MAX_HOLDS_IN_A_ROW and not has_progressed:
        return False
    if cause.kind == "timeout":
        return cause.message.startswith(IDLE_TIMEOUT)  # A hang is a failure, but a limit on run time must free nodes.
    return cause.kind not in REQUEUED_CAUSES or bool(cause.node)  # A drain names a node, but ffd's preemption does not.


def stopping_to_recover(state: State) -> list[AttemptId]:
    """Return the stopping attempts that should get a hold, and whose resources will therefore not become free."""
    found = []
    for attempt_id in state.allocations.stopping:
        live = state.workflows[attempt_id.workflow]
        item = live.tasks[attempt_id.task].items[attempt_id.item]
        attempt = item.live
        if attempt is None or attempt.stop_cause is None or len(attempt.places) == 1:
            continue
        task, cause = live.dag.tasks[attempt_id.task], attempt.stop_cause
        if cause.kind == "leader-done" or live.row.state != "running" or live.is_aborted(task.name):
            continue
        has_progressed = has_made_progress(item, attempt, state.now_ms)
        is_retried = cause.kind in REQUEUED_CAUSES or (
            task.retry.backoff_ms <= MAX_BACKOFF_MS
            and will_retry(task, item, cause, state.limits, has_progressed=has_progressed)
        )
        if is_retried and deserves_hold(state, item, attempt, cause, has_progressed=has_progressed):
            found.append(attempt_id)
    return found


# ------------------------------------------------------------------------------------------------------ Enforcing holds


def active_holds(state: State) -> list[RecoveryHold]:
    """Return all holds in order of precedence. In a dry run, omit those whose gangs have started."""
    return [hold for key, hold in state.ready_queue.recovery_holds.items() if key in state.recovering]


def own_hold(state: State, lane: Lane) -> RecoveryHold | None:
    owner = lane.kind.shape.owner
    return None if owner is None else state.ready_queue.recovery_holds.get(owner)


def holds_against(state: State, lane: Lane) -> list[RecoveryHold]:
    """Return the holds that the gangs in `lane` must respect.

    A recovering gang respects only the holds that precede its own, so two of them never wait for each other's nodes.
    """
    holds = active_holds(state)
    keys = [hold.key for hold in holds]
    return holds[: keys.index(lane.kind.shape.owner)] if lane.kind.shape.owner in keys else holds


@contextmanager
def set_aside(state: State, holds: Sequence[RecoveryHold], avoided: Sequence[str] = ()) -> Iterator[None]:
    """Temporarily treat the resources of `holds` as in use, and the `avoided` nodes as unschedulable."""
    with state.capacity.trial():
        for hold in holds:
            occupy(state, hold)
        close_nodes(state, avoided, AVOIDED_REASON)
        yield


def occupy(state: State, hold: RecoveryHold) -> None:
    """Take a hold's resources out of the free capacity until the current dry run ends."""
    if type(hold.ask) is RoleRequest:
        state.capacity.allocate(hold.places, hold.ask)
    else:
        state.capacity._allocate_by_node(hold.by_node, hold.ask)
    close_nodes(state, hold.awaited, HELD_REASON)


def close_nodes(state: State, nodes: Sequence[str], reason: str) -> None:
    for node in nodes:
        if node not in state.capacity.closed:
            state.capacity.close(node, reason)


@contextmanager
def quota_set_aside(state: State, holds: Sequence[RecoveryHold]) -> Iterator[None]:
    """Temporarily charge the recovering gangs to their tenants."""
    with state.tenancy.trial():
        for hold in holds:
            state.tenancy.charge(hold.live.tenant, hold.usage)
        yield


def kept_quota_block(
    state: State, holds: Sequence[RecoveryHold], tenant: Tenant, requested: Amounts
) -> QuotaBlock | None:
    """Return the quota that would block a request if the recovering gangs were running, or None."""
    if not holds or not tenant.has_quota:
        return None
    with quota_set_aside(state, holds):
        return check_quota(tenant, requested)
