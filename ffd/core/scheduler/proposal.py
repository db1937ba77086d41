"""What a scheduling cycle proposes, and whether it still holds: the second half of plan and verify.

Made by `scheduler.cycle`; verified by `core.step` right before it is applied. Never here: finding anything.
"""

from __future__ import annotations

from ffd.core.model import AttemptId, Place
from ffd.core.queue.groups import Lane
from ffd.core.quota.admission import check_quota
from ffd.core.scheduler.backfill import Reservation
from ffd.core.state.apply import State


class Proposal:
    """One gang, and where each of its replicas goes. With a `promise`: nowhere yet, its `victims` must stop first."""

    __slots__ = ("attempt", "lane", "places", "promise", "victims")

    def __init__(
        self, attempt: AttemptId, places: tuple[Place, ...], lane: Lane, promise: Reservation | None = None
    ) -> None:
        self.attempt = attempt
        self.places = places
        self.lane = lane
        self.promise = promise
        self.victims: tuple[AttemptId, ...] = promise.victims if promise is not None else ()


def verify(state: State, proposal: Proposal) -> bool:
    """Is this proposal right against the state as it is now: item ready, quota there, every replica fits where it says;
    victims alive and not yet told to stop?"""
    attempt = proposal.attempt
    found = state.find(attempt)
    if found is None:
        return False
    live, task, item = found
    if item.state != "ready" or item.number + 1 != attempt.attempt:
        return False
    if live.row.state != "running" or live.is_doomed(attempt.task) or not live.tenant.is_open:
        return False
    if proposal.victims:
        return all(_can_be_stopped(state, victim) for victim in proposal.victims)
    vertex = task.vertex
    ask = vertex.spec.resources
    if live.tenant.has_quota:
        held = vertex.held(len(proposal.places), state.models_of(proposal.places, ask))
        if check_quota(live.tenant, held) is not None:
            return False
    return not state.space.fits(proposal.places, ask)


def _can_be_stopped(state: State, victim: AttemptId) -> bool:
    found = state.current(victim)
    if found is None:
        return False
    _, _, item, _ = found
    return item.state in ("launching", "running")
