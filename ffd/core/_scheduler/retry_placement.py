"""Keep a retry away from the hardware on which its earlier attempts failed.

* If the retry also fits on another node, it starts there. Failing that, it takes other GPUs of the same node.
* If only the same hardware is free, the retry normally uses it. The exception is a *suspect*, on which several items
  have failed with no success in between (see `_cluster.failure_history`). The retry then waits for other hardware.
* It also waits rather than use a node on its own list (see `_workflow.avoided_nodes`).

A *device* is a pair (node, GPU indices), in which an empty tuple means the whole node. The argument `number` is always
the index of an item in its task.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from ffd.core._cluster.batch_pools import has_spare_node
from ffd.core._cluster.capacity import ClusterCapacity
from ffd.core._cluster.failure_history import SUSPECT_REASON, Device
from ffd.core._cluster.node_health import gpus_text
from ffd.core._role_request import ModelLimits, RoleRequest, ask_of, by_rank
from ffd.core._scheduler.backfill import Reservation, affinity_domains, find_unreserved_places
from ffd.core._scheduler.end_times import end_at_ms
from ffd.core._scheduler.fit.placement import find_places
from ffd.core._scheduler.proposal import Proposal
from ffd.core._scheduler.recovery_holds import AVOIDED_REASON, HELD_REASON, close_nodes
from ffd.core._state.apply import State
from ffd.core._workflow.avoided_nodes import suspect_wait_end_ms
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import Item, Place
from ffd.core.spec import Task

LISTED_REASON: Final = "is avoided by this task"
BATCH_WAIT_MS: Final = 3_600_000  # the wait for a replacement from a batch system, which may never grant one
MAX_RECENT_COUNT: Final = 4  # how many of its latest failures a retry tries to avoid if it cannot avoid all


def failed_devices(state: State, live: LiveWorkflow, name: str, number: int) -> list[Device]:
    """Return the devices on which an item of the task `name` has failed.

    If the failure history has none, use the node that the item's last cause names, unless that cause is a preemption.
    """
    cause = live.tasks[name].items[number].cause
    if cause is None:
        return []
    devices = state.failures.devices_of((live.row.id, name, number))
    if devices:
        return devices
    if cause.node and cause.kind != "preempted":
        return [(cause.node, ())]
    return []


def suspect_to_avoid(state: State, live: LiveWorkflow, task: Task, number: int, now_ms: int) -> Device | None:
    """Return the suspect hardware on which an item must not be retried now, or None.

    An item avoids a suspect only if it has failed on that node and nowhere else, and if it can run without the suspect.
    Failures in several places point to its program.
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
    suspect: Device = (node, gpus)
    if not _fits_without_device(state, task, suspect):
        return None
    return suspect


def _fits_without_device(state: State, task: Task, avoided: Device) -> bool:
    """Return whether a task's smallest gang would fit without the device `avoided` if all usable hardware were idle."""
    empty = state.capacity.emptied()
    with empty.trial():
        _exclude(empty, avoided)
        for name in state.capacity.closed:  # unschedulable nodes
            _exclude(empty, (name, ()))
        for device in state.capacity.withheld.items():  # quarantined GPUs
            _exclude(empty, device)
        places = find_places(empty, ask_of(task), task.gang, task.gang.min_replicas or task.gang.replicas)
    return places is not None


def is_whole_node(state: State, node: str, gpus: Sequence[int]) -> bool:
    """Return whether avoiding these GPUs requires avoiding their whole node.

    That is so if the node is unknown, has no other GPUs, or chooses a replica's GPUs itself.
    """
    known = state.capacity.nodes.get(node)
    return known is None or known.node.assigns_gpus or len(gpus) >= known.node.gpu_count


def listed_nodes(state: State, task: Task, item: Item, now_ms: int) -> list[str]:
    """Return the nodes on an item's own list (`Item.avoided`) that it must avoid now.

    If the task could never fit without all of these nodes, leave out the oldest entries until it could. The exception
    is a recovering gang for which a batch system could supply a spare node: it keeps the whole list for
    `BATCH_WAIT_MS`.
    """
    avoided = item.avoided
    recovery = item.recovery
    if avoided is None:
        return []
    nodes = [node for node, until_ms in avoided.entries if until_ms > now_ms]
    # An item that has waited too long for another node may return to the node that it blames for its failures.
    is_waiting = item.live is None
    if avoided.suspect in nodes and is_waiting and suspect_wait_end_ms(item) <= now_ms:
        nodes.remove(avoided.suspect)
    may_wait_for_spare = recovery is not None and now_ms < recovery.since_at_ms + BATCH_WAIT_MS
    if nodes and may_wait_for_spare and has_spare_node(state.capacity, task):
        return nodes
    while nodes and not can_run_without(state, task, nodes):
        del nodes[0]
    return nodes


def can_run_without(state: State, task: Task, nodes: Sequence[str]) -> bool:
    """Return whether a task's smallest gang would fit on an idle cluster without `nodes`.

    Unschedulable nodes and quarantined GPUs do not count, but a node that is only kept for a recovering gang does.
    """
    empty = state.capacity.emptied()
    closed = [node for node, reason in state.capacity.closed.items() if reason != HELD_REASON]
    with empty.trial():
        for node in (*nodes, *closed):
            empty.close(node, AVOIDED_REASON)
        for node, gpus in state.capacity.withheld.items():
            empty.adjust_gpus(node, gpus, -1)  # -1 takes the GPUs away.
        return find_places(empty, ask_of(task), task.gang, task.gang.min_replicas or task.gang.replicas) is not None


@contextmanager
def exclude_suspect(state: State, live: LiveWorkflow, task: Task, number: int, now_ms: int) -> Iterator[bool]:
    """Make the hardware that an item avoids unschedulable inside the `with` block.

    This covers `listed_nodes` and `suspect_to_avoid`. Yield True if the item avoids any hardware.
    """
    items = live.tasks[task.name].items
    listed: list[str] = []
    if number < len(items):  # A task has no items before it starts.
        listed = listed_nodes(state, task, items[number], now_ms)
    # There can be a suspect only if some node has recorded failures.
    if not listed and not (state.failures.nodes and suspect_to_avoid(state, live, task, number, now_ms)):
        yield False
        return
    with state.capacity.trial():
        close_nodes(state, listed, LISTED_REASON)
        # Ask again, because the item may be unable to avoid both.
        suspect = suspect_to_avoid(state, live, task, number, now_ms) if state.failures.nodes else None
        if suspect is not None:
            _exclude(state.capacity, suspect)
        yield bool(listed) or suspect is not None


def avoidance_ends(state: State, live: LiveWorkflow, task: Task, number: int, now_ms: int) -> Iterator[tuple[int, str]]:
    """Yield (time, node) for each expected event that could let an item use hardware that it avoids now.

    A node in `Item.avoided` is avoided until its entry expires. If the item blames that node, it also stops avoiding it
    after waiting too long for another. A suspect is avoided until its failures are old, or an attempt succeeds on it.
    """
    item = live.tasks[task.name].items[number]
    if item.avoided is not None:
        listed = listed_nodes(state, task, item, now_ms)
        yield from ((until_ms, node) for node, until_ms in item.avoided.entries if node in listed)
        if item.avoided.suspect in listed:
            yield suspect_wait_end_ms(item), item.avoided.suspect
    suspect = suspect_to_avoid(state, live, task, number, now_ms)
    if suspect is not None:
        node = suspect[0]
        _, suspected_until_ms = state.failures.suspect(node, state.policy)
        yield suspected_until_ms, node
        for attempt, running, _ in state.active_attempts():
            if any(place.node == node for place in running.places):
                yield end_at_ms(state, attempt, now_ms), node


def suspect_text(device: Device) -> str:
    """Explain to the user why a retry avoids a device."""
    node, gpus = device
    hardware = node
    if gpus:
        hardware = f"{gpus_text(gpus)} of {node}"
    return f"this retry avoids {hardware}, where several items failed in a row"


def move_retry(state: State, proposal: Proposal, reservations: Sequence[Reservation]) -> Proposal:
    """Move a proposed admission off the hardware on which its item has failed. Return it unchanged if it cannot move.

    The gang keeps its size and GPU models, so its quota needs no new check. It also stays off reserved nodes. If it
    cannot avoid all of the failed hardware, it avoids as much as it can (see `_avoidance_choices`).
    """
    attempt = proposal.attempt
    shape = proposal.lane.kind.shape
    live = state.workflows[attempt.workflow]
    devices = failed_devices(state, live, attempt.task, attempt.item)
    if not devices:
        return proposal
    models = _models_for_move(state, proposal)
    if models is None:
        return proposal
    # Stay on the resources that a preemption has freed for this request.
    own_reservation = state.reservations.get(shape)
    if own_reservation is not None and own_reservation.victims:
        return proposal
    domains = affinity_domains(state, live, live.dag.tasks[attempt.task])
    key = attempt.workflow, attempt.task, attempt.item
    devices.sort(key=lambda device: state.failures.failed_at_ms(key, device[0]))
    for avoided in _avoidance_choices(devices):
        if not any(_is_on(place, device) for place in proposal.places for device in avoided):
            return proposal  # It already avoids this hardware.
        with state.capacity.trial():
            for device in avoided:
                _exclude(state.capacity, device)
            places = find_unreserved_places(state, reservations, shape, len(proposal.places), domains, models or None)
        if places is not None:
            return Proposal(attempt, places, proposal.lane)
    return proposal


def _models_for_move(state: State, proposal: Proposal) -> tuple[str, ...] | None:
    """Return the GPU models that a proposed gang may move to, `()` if it has no GPUs, or None if it must not move.

    A gang on one model keeps that model. A gang on mixed models moves only if it has roles, and may then use no more of
    each model than it does now.
    """
    ask = proposal.lane.kind.shape.ask
    models = state.models_of(proposal.places, ask)
    if len(models) <= 1:
        return models
    if type(ask) is not RoleRequest:
        return None
    gpu_millis_by_model = Counter[str]()
    for model, request in zip(models, by_rank(ask, len(models)), strict=True):
        gpu_millis_by_model[model] += request.held_gpu_millis
    return ModelLimits(gpu_millis_by_model)


def _avoidance_choices(devices: list[Device]) -> list[list[Device]]:
    """List the sets of hardware that a retry tries to avoid, best first. `devices` holds its failures, oldest first.

    After failures on n1, n2 and n3, the choices are: all three nodes, only their failed GPUs, n2 and n3, and only n3.
    """
    nodes: list[Device] = [(node, ()) for node, _ in devices]
    choices = [nodes]
    only_gpus: list[Device] = [(node, gpus) for node, gpus in devices if gpus]
    if only_gpus:
        choices.append(only_gpus)
    recent_count = min(len(nodes) - 1, MAX_RECENT_COUNT)
    for count in range(recent_count, 0, -1):
        choices.append(nodes[-count:])
    return choices


def _is_on(place: Place, device: Device) -> bool:
    node, gpus = device
    return place.node == node and (not gpus or any(gpu in gpus for gpu in place.gpus))


def _exclude(capacity: ClusterCapacity, device: Device) -> None:
    """Make a node or some of its GPUs unschedulable until the caller's `capacity.trial()` block ends."""
    node, gpus = device
    if gpus:
        capacity.adjust_gpus(node, gpus, -1)  # -1 takes the GPUs away.
    elif node not in capacity.closed:
        capacity.close(node, SUSPECT_REASON)
