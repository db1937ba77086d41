"""Reservation slots, which limit how many pending gangs have nodes reserved for them.

There are `State.max_reservations` slots, and a blocked gang takes the slot of a gang that is later in the queue. While
several projects have pending work, multi-node gangs and the other gangs each have their own set of slots.

The reason is that the order between projects changes with their shares. With a single slot, this would happen:

    10:00  A gang of project A needs four nodes and reserves them. They begin to drain.
    10:40  Three of the nodes are idle. Project B now has the lower share, and its one-GPU job takes the slot.
    10:41  Other jobs fill the three nodes, and the gang's wait starts again.
"""

from ffd.core.queue.groups import Shape
from ffd.core.role_request import RoleRequest
from ffd.core.scheduler.fit.fit_index import fit_index_of
from ffd.core.scheduler.fit.role_feasibility import fits_on_one_node
from ffd.core.state.apply import State


def is_multi_node(state: State, shape: Shape) -> bool:
    """Return whether a gang with the request `shape` is too large for any one node, even at its smallest size."""
    min_replicas = shape.sizes()[-1]  # The sizes are in descending order.
    if min_replicas == 1:
        return False
    if type(shape.request) is RoleRequest:  # The replicas need different resources, so counting them is not enough.
        return not fits_on_one_node(state.capacity, shape.request, min_replicas)
    return min_replicas > fit_index_of(state.capacity).max_replicas_per_node(shape.request)


def has_separate_slots(state: State) -> bool:
    """Return whether multi-node gangs currently have their own reservation slots."""
    return len(state.ready_queue.projects) > 1


def competing_reservations(state: State, shape: Shape) -> list[Shape]:
    """Return the reservations that a gang with the request `shape` competes with for a slot, oldest first.

    With separate slots, multi-node gangs compete only with each other, and so do single-node gangs. Each reservation
    is returned as its key in `state.reservations`, which is its gang's request.
    """
    if not state.reservations or not has_separate_slots(state):
        return list(state.reservations)
    needs_several_nodes = is_multi_node(state, shape)
    return [other for other in state.reservations if is_multi_node(state, other) == needs_several_nodes]


def has_free_slot(state: State, shape: Shape) -> bool:
    """Return whether a gang could get a reservation without displacing another."""
    limit = state.max_reservations
    return len(state.reservations) < limit or len(competing_reservations(state, shape)) < limit
