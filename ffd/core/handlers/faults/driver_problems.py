"""Tell the attempts on a node about a problem of its GPU driver.

Many programs fall back to the CPU and succeed. A GPU task therefore gets a warning if it runs on such a node at any
time. The warning stays with the item however the attempt ends.
"""

from typing import Final

from ffd.core import events as ev
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import Attempt, AttemptId, Place
from ffd.core.row_parts.node_problem import NodeProblem
from ffd.core.state.apply import State
from ffd.core.text import DRIVER_PROBLEM

WARNED_KINDS: Final = ("cuda-failed", "driver-warning")


def warn_started_replica(context: StepContext, attempt: AttemptId, running: Attempt, rank: int) -> None:
    place = running.places[rank]
    for problem in _problems_at(context.state, place):
        _warn(context, attempt, running, place.node, problem)


def warn_running_attempts(context: StepContext, event: ev.NodeProblemStarted) -> None:
    """Warn the attempts that already run on the node, because the fault may be older than its discovery."""
    if event.problem.kind not in WARNED_KINDS:
        return
    for attempt, running, _ in list(context.state.active_attempts()):
        for rank, place in enumerate(running.places):
            has_started = running.running_at_ms > 0 or rank in running.started
            if place.node == event.node and has_started and (place.gpus or place.mig):
                _warn(context, attempt, running, event.node, event.problem)


def is_cuda_failure_overridden(state: State, running: Attempt) -> bool:
    """Return whether the attempt has GPUs that an operator has returned to service despite a driver problem."""
    return any(problem.is_overridden for place in running.places for problem in _problems_at(state, place))


def driver_warning(running: Attempt) -> dict[str, str]:
    """Return a dict with only the attempt's warning about the driver, if it has one."""
    if running.warnings and DRIVER_PROBLEM in running.warnings:
        return {DRIVER_PROBLEM: running.warnings[DRIVER_PROBLEM]}
    return {}


def _problems_at(state: State, place: Place) -> list[NodeProblem]:
    """Return the driver's problems on a replica's node, or none if the replica has no GPUs."""
    known = state.capacity.nodes.get(place.node)
    if known is None or not (place.gpus or place.mig):
        return []
    return [problem for problem in known.node.problems if problem.kind in WARNED_KINDS]


def _warn(context: StepContext, attempt: AttemptId, running: Attempt, node: str, problem: NodeProblem) -> None:
    if not driver_warning(running):
        text = f"{DRIVER_PROBLEM} on {node}: {problem.evidence}; check that the task used its GPUs"
        context.emit(ev.OutputsSet(attempt, {}, {DRIVER_PROBLEM: text}))
