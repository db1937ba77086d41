"""Compare the core's CPU time for a sweep with per-item resources and for plain fan-outs of the same items."""

import json
import time
from typing import Any

from bench.table import show, verdict
from ffd.core import effects, reports
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import from_yaml, nodes, submit

GPUS = (1, 2, 4, 8)
ROUNDS = 2


def cpu_s(tasks: dict[str, Any]) -> float:
    """Run a workflow whose tasks exit at once on 100 nodes, and return the CPU time."""
    state = State()
    inputs: list[Any] = [
        reports.InventoryReported(nodes(100, gpu_count=8, gpu_type="H100", slot_count=8)),
        submit(from_yaml(json.dumps({"tasks": tasks}))),
    ]
    started_s, now_ms = time.process_time(), 0
    while inputs:
        now_ms += 1
        launched = step(state, inputs, now_ms).effects
        inputs = [reports.ReplicaExited(each.attempt, 0, 0) for each in launched if isinstance(each, effects.Launch)]
        inputs += [reports.Poke() for each in launched if isinstance(each, effects.Again)]
    assert not state.workflows
    return time.process_time() - started_s


def main(count: str = "100000") -> None:
    sweep = {"run": "a", "matrix": {"a": list(range(100)), "b": list(range(int(count) // 400))}}
    plain = {f"t{gpus}": {**sweep, "resources": {"gpus": gpus}} for gpus in GPUS}
    matrix = {"gpus": list(GPUS), **sweep["matrix"]}
    per_item = {"t": {**sweep, "matrix": matrix, "resources": {"gpus": "${{ matrix.gpus }}"}}}
    rounds = [(cpu_s(plain), cpu_s(per_item)) for _ in range(ROUNDS)]
    plain_s, per_item_s = map(min, zip(*rounds, strict=True))
    ratio = per_item_s / plain_s
    show(
        [
            ("4 plain fan-outs", f"{plain_s:.2f} s", ""),
            ("1 fan-out with 4 requests", f"{per_item_s:.2f} s", ""),
            ("ratio", f"{ratio:.2f}", verdict(ratio, 1.2, 1.05, less=True)),
        ]
    )
