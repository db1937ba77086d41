"""Describe recovery holds, to the recovering gang's owner and to those who wait behind it."""

from __future__ import annotations

from collections.abc import Sequence

from ffd.core._resources import amounts
from ffd.core._role_request import split
from ffd.core._scheduler.pending_item import Visibility, rounded_duration_text
from ffd.core._scheduler.recovery_holds import RecoveryHold, active_holds
from ffd.core._state.apply import State
from ffd.core._text import counted, some
from ffd.core._workflow.live import LiveWorkflow

KEPT_TEXT = "kept for a gang that is recovering from a failure"


def hold_of(state: State, live: LiveWorkflow, name: str, number: int) -> RecoveryHold | None:
    owner = state.lane_owner(live, name, number)
    return None if owner is None else state.ready_queue.recovery_holds.get(owner)


def _time_left(hold: RecoveryHold, now_ms: int) -> str:
    return f"for up to {rounded_duration_text(max(0, hold.until_at_ms - now_ms))}"


def own_hold_text(hold: RecoveryHold, now_ms: int) -> str:
    """Format a hold for its owner, e.g. `keeps 31 nodes for up to 5h40m and waits for 1 more`."""
    waits = f" and waits for {hold.missing_count} more" if hold.missing_count else ""
    return f"keeps {counted(len(hold.by_node), 'node')} {_time_left(hold, now_ms)}{waits}"


def own_hold_notes(hold: RecoveryHold, now_ms: int) -> list[str]:
    notes = [f"it {own_hold_text(hold, now_ms)}"]
    if hold.awaited:
        notes.append(
            f"it gets the next suitable node that becomes free, and no new work starts on {some(hold.awaited)}"
        )
    if hold.missing_count > len(hold.awaited):
        notes.append("too few suitable nodes are in service, so one must be repaired or added")
    if hold.avoided:
        notes.append(f"it avoids {some(hold.avoided)} after recent hardware failures")
    return notes


def other_hold_text(state: State, holds: Sequence[RecoveryHold], sight: Visibility, now_ms: int, what: str = "") -> str:
    """Say for whom resources are kept. `what` names the resources, and defaults to the first hold's nodes."""
    hold = holds[0]
    keeps = f"keeps {what} {_time_left(hold, now_ms)}" if what else own_hold_text(hold, now_ms)
    others = f" ({counted(len(holds) - 1, 'other gang')} also recovering)" if len(holds) > 1 else ""
    gang = sight.gang(hold.live, hold.attempt.task, hold.attempt.item)
    return f"{gang} is recovering from a failure, so it {keeps}{others}"


def node_notes(state: State) -> dict[str, str]:
    """Return a note for each node that a hold affects. The notes name no gang, so any user may see them."""
    notes: dict[str, str] = {}
    for hold in active_holds(state):
        notes |= dict.fromkeys(hold.by_node, KEPT_TEXT)
        notes |= dict.fromkeys(hold.awaited, "accepts no new work, to replace a node of a recovering gang")
    return notes


def held_gpu_millis(state: State) -> dict[str, int]:
    """Return the idle GPUs that other gangs may not use, by node. On an awaited node, these are all free GPUs."""
    held: dict[str, int] = {}
    holds = active_holds(state)
    for hold in holds:
        for request, places in split(hold.ask, hold.places):
            millis = amounts(request, 1).get("gpus", 0)
            for place in places:
                held[place.node] = held.get(place.node, 0) + millis
    for name in (name for hold in holds for name in hold.awaited if name in state.capacity.nodes):
        held[name] = sum(max(0, millis) for millis in state.capacity.nodes[name].gpu_millis)
    return held
