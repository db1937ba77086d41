"""A reservation whose start has come while something on its nodes still runs: it is postponed, and keeps its nodes.

How long a task takes is learnt from earlier ones of its name, and some take ten times as long. An example: 8 nodes, all
full, and a gang that needs four of them.

    10:00  Its jobs are expected to end by 11:30 on n1 to n4: these are reserved. Until then others may go there if they
           are expected to end by 11:30 as well.
    11:30  Something still runs on n2 and n4. The gang keeps its nodes, and two others as well, n5 and n6: there is room
           on these and on n1 and n3 by 11:55, as far as is known now. More than `overtakes_count` others have started
           since 10:00, so nobody starts on n1 to n6 any more, however short: they drain.
    11:55  The same again, if it must be. The gang starts on the first four nodes that are free.

To search anew instead would find nodes that only seem to be free earlier, again and again, while others fill those that
had drained: the gang would wait for ever (L8). Called by `scheduler.cycle`. Never here: the first start (`reserve`).
"""

from __future__ import annotations

from collections import Counter

from ffd.core.model import AttemptId
from ffd.core.queue.groups import (
    ENTRY_TASK,
    ENTRY_WORKFLOW,
    Shape,
)
from ffd.core.quota.admission import allowed_models
from ffd.core.scheduler.backfill import Reservation, followed_domains, reserve
from ffd.core.scheduler.end_times import ends_of
from ffd.core.scheduler.placement import has_room
from ffd.core.scheduler.release_search import ReleaseCandidates, held
from ffd.core.state.apply import State

ALSO_KEPT_MOST_COUNT = 16  # each costs time whenever another gang is placed on its nodes; all of them drain in the end


def postpone(state: State, shape: Shape, found: Reservation, now_ms: int) -> Reservation | None:
    """The reservation with a later start. None when no forecast was wrong: there is room now, or somebody who comes
    before this gang took it."""
    counts = Counter(place.node for place in found.places)
    full = [node for node in counts if not has_room(state.space, found.ask, Counter({node: counts[node]}))]
    if not full:
        return None
    later = _later(state, found, counts, now_ms)
    if later is None and not any(map(state.is_live, found.counts_on)):
        return None
    also_kept, late_nodes = found.also_kept, found.late_nodes
    if later is not None:
        also_kept = ((found.places, found.counts_on), *also_kept)
        late_nodes = tuple(dict.fromkeys((*late_nodes, *full)))
    other = _elsewhere(state, shape, found, late_nodes, now_ms) if len(also_kept) <= ALSO_KEPT_MOST_COUNT else None
    if other is None:
        return later._replace(late_nodes=late_nodes) if later is not None else None
    return other._replace(made_at_count=found.made_at_count, late_nodes=late_nodes, also_kept=also_kept)


def _later(state: State, found: Reservation, counts: Counter[str], now_ms: int) -> Reservation | None:
    """On the same nodes, when enough will have ended there. None when nothing there runs longer than was expected."""
    relief, is_late = ReleaseCandidates(state, found.ask), False
    ended: dict[AttemptId, None] = {}
    with state.space.trial() as trial:
        for at_ms, _, attempt in ends_of(state, now_ms, with_gpus=relief.is_by_gpus):
            if attempt not in state.holders or attempt in ended or not relief.by(attempt):
                continue
            places, ask = held(state, attempt)
            if any(place.node in counts for place in places):
                is_late = is_late or _is_overdue(state, attempt, now_ms)
                ended[attempt] = None
                trial.give(places, ask)
                if has_room(state.space, found.ask, counts):
                    return found._replace(start_at_ms=at_ms, counts_on=tuple(ended)) if is_late else None
    return None


def _elsewhere(
    state: State, shape: Shape, found: Reservation, late_nodes: tuple[str, ...], now_ms: int
) -> Reservation | None:
    """The earliest start without the nodes that were late."""
    live = state.workflows.get(found.entry[ENTRY_WORKFLOW])
    if live is None:
        return None
    domains = followed_domains(state, live, live.dag.tasks[live.dag.names[found.entry[ENTRY_TASK]]])
    models = allowed_models(state.tenancy, live.tenant, shape.ask, shape.sizes()[-1])
    with state.space.trial() as trial:
        for node in late_nodes:
            if node in state.space.nodes:
                trial.close(node, "late")
        return reserve(state, found.entry, shape, domains, models, now_ms)


def _is_overdue(state: State, attempt: AttemptId, now_ms: int) -> bool:
    """Does it run longer than was expected?"""
    live = state.workflows[attempt.workflow]
    running = live.tasks[attempt.task].items[attempt.item].live
    expected_ms = state.forecast.duration_ms(live.series, live.dag.tasks[attempt.task])
    return running is not None and expected_ms > 0 and 0 < running.running_at_ms <= now_ms - expected_ms
