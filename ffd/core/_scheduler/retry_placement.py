"""Keep a retry away from the hardware on which its earlier attempts failed.

* If the retry also fits on another node, it starts there. Failing that, it takes other GPUs of the same node.
* If only the same hardware is free, the retry normally uses it. The exception is a *suspect*, on which several items
  have failed with no success in between (see `_cluster.failure_history`). The retry then waits for other hardware.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ffd.core._cluster.capacity import ClusterCapacity
from ffd.core._cluster.failure_history import SUSPECT_REASON, Device
from ffd.core._cluster.node_health import gpus_text
from ffd.core._role_request import ModelLimits, RoleRequest, ask_of, by_rank
from ffd.core._scheduler.backfill import Reservation, affinity_domains, find_unreserved_places
from ffd.core._scheduler.fit.placement import find_places
from ffd.core._scheduler.proposal import Proposal
from ffd.core._state.apply import State
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import Place
from ffd.core.spec import Task


def failed_devices(state: State, live: LiveWorkflow, name: str, number: int) -> list[Device]:
    """Return the (node, GPUs) on which an item has failed. The GPUs are empty if the failure concerns the node."""
    cause = live.tasks[name].items[number].cause
    if cause is None:
        return []
    devices = state.failures.devices_of((live.row.id, name, number))
    return devices or ([(cause.node, ())] if cause.node and cause.kind != "preempted" else [])


def suspect_to_avoid(state: State, live: LiveWorkflow, task: Task, number: int, now_ms: int) -> Device | None:
    """Return the suspect hardware on which an item must not be retried now, or None.

    An item does not wait if it has failed in several places, which points to its program, or if it cannot run without
    the suspect.
    """
    devices = failed_devices(state, live, task.name, number)
    if len(devices) != 1:
        return None
    node = devices[0][0]
    gpus, until_at_ms = state.failures.suspect(node, state.policy)
    if until_at_ms <= now_ms:
        return None
    if gpus and is_whole_node(state, node, gpus):
        gpus = ()
    empty = state.capacity.emptied()
    with empty.trial():
        for device in ((node, gpus), *((name, ()) for name in state.capacity.closed), *state.capacity.withheld.items()):
            _exclude(empty, device)
        places = find_places(empty, ask_of(task), task.gang, task.gang.min_replicas or task.gang.replicas)
    return None if places is None else (node, gpus)


def is_whole_node(state: State, node: str, gpus: Sequence[int]) -> bool:
    """Return whether avoiding these GPUs means avoiding their node, because it has no others or assigns them itself."""
    known = state.capacity.nodes.get(node)
    return known is None or known.node.assigns_gpus or len(gpus) >= known.node.gpu_count


@contextmanager
def exclude_suspect(state: State, live: LiveWorkflow, task: Task, number: int, now_ms: int) -> Iterator[bool]:
    """Temporarily make the hardware from `suspect_to_avoid` unschedulable. Yield whether there is any."""
    suspect = suspect_to_avoid(state, live, task, number, now_ms) if state.failures.nodes else None
    if suspect is None:
        yield False
        return
    with state.capacity.trial():
        _exclude(state.capacity, suspect)
        yield True


def suspect_text(device: Device) -> str:
    node, gpus = device
    return f"this retry avoids {gpus_text(gpus) + ' of ' if gpus else ''}{node}, where several items failed in a row"


def move_retry(state: State, proposal: Proposal, reservations: Sequence[Reservation]) -> Proposal:
    """Move an admission off the hardware on which its item has failed, if it fits elsewhere.

    The gang keeps its size and GPU model, so its quota checks still hold, and it stays off reserved nodes.
    """
    attempt, shape = proposal.attempt, proposal.lane.kind.shape
    live = state.workflows[attempt.workflow]
    devices = failed_devices(state, live, attempt.task, attempt.item)
    models = state.models_of(proposal.places, shape.ask) if devices else ()
    own = state.reservations.get(shape)
    if type(shape.ask) is RoleRequest and len(models) > 1:
        millis = Counter[str]()
        for model, request in zip(models, by_rank(shape.ask, len(models)), strict=True):
            millis[model] += request.held_gpu_millis
        models = ModelLimits(millis)
    elif len(models) > 1:
        return proposal
    if not devices or (own is not None and own.victims):
        return proposal
    domains = affinity_domains(state, live, live.dag.tasks[attempt.task])
    for avoided in ([(node, ()) for node, _ in devices], [device for device in devices if device[1]]):
        if not any(_is_on(place, device) for place in proposal.places for device in avoided):
            break
        with state.capacity.trial():
            for device in avoided:
                _exclude(state.capacity, device)
            places = find_unreserved_places(state, reservations, shape, len(proposal.places), domains, models or None)
        if places is not None:
            return Proposal(attempt, places, proposal.lane)
    return proposal


def _is_on(place: Place, device: Device) -> bool:
    node, gpus = device
    return place.node == node and (not gpus or any(gpu in gpus for gpu in place.gpus))


def _exclude(capacity: ClusterCapacity, device: Device) -> None:
    """Make a node or some of its GPUs unschedulable until the current dry run ends."""
    node, gpus = device
    if gpus:
        capacity.adjust_gpus(node, gpus, -1)
    elif node not in capacity.closed:
        capacity.close(node, SUSPECT_REASON)
