"""Nodes that end: a batch system takes them back, a spot machine goes. What would not be over in time does not start
there.

    n1 ends in 2h, a gang takes 3h          n1 is closed to it: "n1 ends in 2h: it takes 3h"
    n1 ends in 2h, a gang takes 1h          it may go there
    n1 ends in 2h, nobody knows how long    it may go there, too; what the end of the node stops is tried again

How long something takes is what the document declares, or what was learnt (`core.workflow.duration_estimates`). Called
by the cycle and by
explanations. Never here: when nodes end (their runtime says so).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ffd.core.queue.groups import (
    ENTRY_TASK,
    ENTRY_WORKFLOW,
    Entry,
    Shape,
)
from ffd.core.scheduler.backfill import Reservation, reserve
from ffd.core.scheduler.pending_item import in_text
from ffd.core.spec import Task
from ffd.core.state.apply import State
from ffd.core.text import duration_text
from ffd.core.workflow.live import LiveWorkflow

TRIES_COUNT = 4  # searches for a start; each leaves out the nodes that would end too early after the one before


@contextmanager
def lasting_nodes(state: State, live: LiveWorkflow, task: Task, now_ms: int) -> Iterator[bool]:
    """Within it, nodes that end too early for this task are closed. Gives whether there are any."""
    takes_ms = state.forecast.duration_ms(live.series, task)
    space = state.space
    short = [one for one in space.ending if one.node.ends_at_ms <= now_ms + takes_ms and not one.is_closed]
    if not short:
        yield False
        return
    takes = f": it takes {duration_text(takes_ms)}" if takes_ms else ""
    with space.trial() as trial:
        for one in short:
            trial.close(one.node.name, f"ends {in_text(one.node.ends_at_ms, now_ms)}{takes}")
        yield True


def reserve_lasting(
    state: State, entry: Entry, shape: Shape, domains: frozenset[str], models: tuple[str, ...] | None, now_ms: int
) -> Reservation | None:
    """The earliest start (`reserve`) after which it can finish where it starts."""
    if not state.space.ending:
        return reserve(state, entry, shape, domains, models, now_ms)
    live = state.workflows[entry[ENTRY_WORKFLOW]]
    takes_ms = state.forecast.duration_ms(live.series, live.dag.tasks[live.dag.names[entry[ENTRY_TASK]]])
    with state.space.trial() as trial:
        for _ in range(TRIES_COUNT):
            found = reserve(state, entry, shape, domains, models, now_ms)
            if found is None:
                return None
            nodes = {place.node for place in found.places}  # only asked
            ending = [one for one in state.space.ending if one.node.name in nodes]
            late = [one for one in ending if one.node.ends_at_ms <= found.start_at_ms + takes_ms]
            if not late:
                return found
            for one in late:
                trial.close(one.node.name, "ends too early")
    return None
