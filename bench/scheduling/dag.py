"""Scheduler benchmark 6: compare ffd's task ordering within a workflow with longest-path-first scheduling.

The benchmark measures the makespans of 87 real graphs (WfInstances) on 8 and on 64 slots.
"""

import gzip
import json
import time
from collections.abc import Iterator
from functools import cache
from typing import Any

from bench.data import DATA
from bench.scheduling.rows import Row, at_most, expect_zero, info_row
from bench.wfinstances import FILE
from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core.commands import Submit
from ffd.core.model import Node
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported
from ffd.core.spec import Need, Spec, Task, Timeouts
from ffd.core.state.apply import State
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, World

REFERENCE = DATA / "dag" / "wfinstances_reference.json"
MS = 1_000
ROUNDING_S = 0.01  # Tolerance for floating-point sums. Durations and bounds are whole milliseconds.


@cache
def executions() -> list[Any]:
    with gzip.open(FILE, "rt") as lines:
        return [json.loads(line) for line in lines]


def document(execution: Any) -> tuple[Spec, dict[str, int]]:
    """Convert a WfInstances execution to a workflow and a map of task durations in milliseconds.

    The tasks are named t0, t1 and so on. Each declares its duration as `timeout.run`.
    """
    durations = {f"t{k}": round(task["runtime_s"] * MS) for k, task in enumerate(execution["tasks"])}
    tasks = tuple(
        Task(
            f"t{k}",
            "command",
            argv=("true",),
            needs=tuple(Need(f"t{parent}") for parent in task["parents"]),
            timeouts=Timeouts(run_ms=max(1, durations[f"t{k}"])),
        )
        for k, task in enumerate(execution["tasks"])
    )
    return Spec("graph", tasks), durations


def makespan(execution: Any, slot_count: int) -> tuple[float, int]:
    """Simulate one workflow on `slot_count` slots and return (makespan in seconds, dependency violations)."""
    spec, durations = document(execution)
    world = World(State(UNBOUNDED, Policy()), lambda launch, tag: _behavior(launch, durations))
    ended: dict[str, int] = {}
    violations = 0
    needs = {task.name: task.needs for task in spec.tasks}

    def task_admitted(at_ms: int, event: ev.ItemAdmitted) -> None:
        nonlocal violations
        violations += sum(ended.get(need.task, 1 << 60) > at_ms for need in needs[event.attempt.task])

    def task_ended(at_ms: int, event: ev.TaskEnded) -> None:
        ended[event.task] = at_ms

    world.on(ev.TaskEnded, task_ended)  # Within a step, hooks are called in event order.
    world.on(ev.ItemAdmitted, task_admitted)
    world.send(InventoryReported((Node("n1", slot_count=slot_count),)), Submit(spec=spec, spec_digest="graph"))
    world.run()
    return max(ended.values()) / MS, violations + len(spec.tasks) - len(ended)


def _behavior(launch: ef.Launch, durations: dict[str, int]) -> Behaviour:
    return Behaviour(duration_ms=durations[launch.attempt.task])


def run() -> Iterator[Row]:
    bounds = json.loads(REFERENCE.read_text())
    for slot_count in (8, 64):
        start_s, total_s, violations, below = time.process_time(), 0.0, 0, 0
        for execution in executions():
            makespan_s, graph_violations = makespan(execution, slot_count)
            total_s, violations = total_s + makespan_s, violations + graph_violations
            below += makespan_s < bounds[execution["id"]][f"p{slot_count}"]["lb"] - ROUNDING_S
        best_s, fifo_s = (sum(bound[f"p{slot_count}"][rule] for bound in bounds.values()) for rule in ("hlf", "fifo"))
        note = f"longest path first {best_s:,.0f} s, FIFO {fifo_s:,.0f} s"
        yield at_most(f"6 {slot_count} slots: sum of makespans", total_s, 1.01 * best_s, note=note)
        yield expect_zero(
            f"6 {slot_count} slots: violated dependencies or unfinished tasks", violations, "61,833 edges"
        )
        yield expect_zero(f"6 {slot_count} slots: graphs faster than their lower bound", below)
        yield info_row(
            f"6 {slot_count} slots: simulation time", f"{time.process_time() - start_s:.0f} s", "29,438 tasks"
        )
