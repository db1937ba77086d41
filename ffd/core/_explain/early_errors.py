"""The parts of `ffd why` that explain a wait for resting hardware, or for a turn while starts are paced."""

from __future__ import annotations

from ffd.core._cluster.streaks import user_of
from ffd.core._explain.examination import Examination
from ffd.core._row_parts.rest import Rest
from ffd.core._scheduler.pending_item import time_until_text
from ffd.core._scheduler.resting import ALL_KINDS, rests_in_the_way
from ffd.core.pages import Check

WAITS_FOR_REST = "the free hardware rests after early errors"
IS_PACED = "starts are paced, because tasks fail early all over the cluster"


def outage_checks(exam: Examination) -> list[Check]:
    """Return the check `outage` if the item waits for its user's next turn, or else no check."""
    turn_at_ms = exam.state.streaks.turn_at_ms.get(user_of(exam.live.row))
    if turn_at_ms is None or exam.recovery is not None or exam.subject.name in exam.live.dag.finally_names:
        return []
    turn = f"its user may start one task {time_until_text(turn_at_ms, exam.now_ms)}"
    exam.findings.note("outage", turn)
    return [Check(name="outage", verdict="wait", detail=f"{IS_PACED}; {turn}")]


def awaited_rests(exam: Examination) -> dict[str, Rest]:
    """Return the rests without which the item would fit now. For each node, return the one that ends last."""
    state = exam.state
    if not state.health.resting:
        return {}
    size = exam.sizes[-1]
    return {
        node: max([state.health.mark(node).rests[gpu] for gpu in gpus], key=lambda rest: rest.until_at_ms)
        for node, gpus in rests_in_the_way(state, exam.shape, size, ALL_KINDS, exam.domains, exam.models(size))
    }
