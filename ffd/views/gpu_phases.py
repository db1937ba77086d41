"""Divide the allocated GPUs into running, starting and stopping, for `ffd gpus`, the overview and the metrics.

As in `ffd usage`, an attempt is starting until all its replicas run. The cost is linear in the number of replicas.
"""

from collections import Counter
from typing import NamedTuple

from ffd.core.model import AttemptId
from ffd.core.pages import GpuPhases
from ffd.core.quota.accounting import gpu_millis_by_model
from ffd.core.state.apply import State

PHASES = {"admitted": "starting", "launching": "starting", "running": "running", "stopping": "stopping"}


class Delay(NamedTuple):
    """An attempt that has been starting, or past its grace period, for `duration_ms`."""

    duration_ms: int
    attempt: AttemptId


class PhaseSummary(NamedTuple):
    """What the active attempts are doing.

    Attributes:
        by_model: The GPUs of each model. A MIG profile counts as a model.
        starts: The starting attempts that hold GPUs.
        overdue_stops: The stopping attempts whose grace period has ended, with or without GPUs.
    """

    total: GpuPhases
    by_model: dict[str, GpuPhases]
    starts: list[Delay]
    overdue_stops: list[Delay]


def summarize_phases(state: State, now_ms: int) -> PhaseSummary:
    total: Counter[str] = Counter()
    by_model: dict[str, Counter[str]] = {}
    starts, overdue_stops = [], []
    for attempt, running, live in state.active_attempts():
        item = live.tasks[attempt.task].items[attempt.item]
        phase = PHASES.get(item.state, "stopping")
        held = gpu_millis_by_model(live.spec_of(attempt.task, attempt.item), running)
        for model, millis in held.items():
            if model not in by_model:
                by_model[model] = Counter()
            by_model[model][phase] += millis
            total[phase] += millis
        if phase == "starting" and held:
            starts.append(Delay(max(0, now_ms - running.admitted_at_ms), attempt))
        elif phase == "stopping":
            overdue_ms = now_ms - item.since_at_ms - running.stop_grace_ms
            if overdue_ms > 0:
                overdue_stops.append(Delay(overdue_ms, attempt))
    pages = {model: _page(counts) for model, counts in by_model.items()}
    return PhaseSummary(_page(total), pages, starts, overdue_stops)


def _page(millis: Counter[str]) -> GpuPhases:
    return GpuPhases(
        running_millis=millis["running"], starting_millis=millis["starting"], stopping_millis=millis["stopping"]
    )
