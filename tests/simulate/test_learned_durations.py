"""A large gang does not starve where jobs of one name vary in length (L8): it waits at most twice as long as it would
if all durations were known."""

from __future__ import annotations

import math
from pathlib import Path
from random import Random

import pytest

from ffd.core import events as ev
from ffd.simulate.inventory import read_nodes
from ffd.simulate.scenario import Scenario, read_workload, start

HOUR_S = 3_600
NODE_GPUS = 8
Row = tuple[int, int, int, str, str]  # submit_s, duration_s, gpus, project, name


def lognormal(seed: int, nodes_count: int, days: float) -> list[Row]:
    """Jobs of one GPU, a median of 1 h and 120 % load; after 10 h one that asks for half of the cluster."""
    draw, now_s = Random(seed), 0.0
    rows: list[Row] = [(10 * HOUR_S, HOUR_S, nodes_count * NODE_GPUS // 2, "b", "gang")]
    every_s = HOUR_S * math.exp(0.5) / (1.2 * nodes_count * NODE_GPUS)
    while now_s < days * 24 * HOUR_S:
        now_s += draw.expovariate(1 / every_s)
        rows.append((int(now_s), max(1, int(draw.lognormvariate(math.log(HOUR_S), 1))), 1, "a", "train"))
    return sorted(rows)


def one_in_ten(days: float) -> list[Row]:
    """Nine jobs of 10 minutes, then one of 10 hours; after 10 h one that asks for a whole node."""
    count = int(days * 24 * HOUR_S / 431.25)
    rows = [(int(k * 431.25), 10 * HOUR_S if k % 10 == 9 else 600, 1, "a", "train") for k in range(count)]
    return sorted([*rows, (10 * HOUR_S, HOUR_S, NODE_GPUS, "b", "gang")])


def waited_ms(path: Path, nodes_count: int, *, knows: bool) -> int:
    """How long the gang of `b` waits."""
    scenario = Scenario(nodes=read_nodes(f"{nodes_count}x8:H100"), workload=read_workload(str(path), knows=knows))
    world, began = start(scenario).world, list[int]()

    def admitted(at_ms: int, event: ev.ItemAdmitted) -> None:
        if world.state.workflows[event.attempt.workflow].row.project == "b":
            began.append(at_ms)

    world.on(ev.ItemAdmitted, admitted)
    while not began and world.run(steps_count=100):
        pass
    return began[0] - 10 * HOUR_S * 1_000


def hold(rows: list[Row], nodes_count: int, folder: Path) -> None:
    path = folder / "trace.csv"
    lines = ["submit_s,duration_s,gpus,project,name", *(",".join(map(str, row)) for row in rows)]
    path.write_text("\n".join(lines))
    learnt_ms, known_ms = (waited_ms(path, nodes_count, knows=knows) for knows in (False, True))
    assert learnt_ms <= 2 * known_ms, f"{learnt_ms / 3.6e6:.1f} h instead of {known_ms / 3.6e6:.1f} h"


def test_a_node_where_one_job_in_ten_is_long(tmp_path: Path) -> None:
    hold(one_in_ten(5), 1, tmp_path)


@pytest.mark.parametrize("seed", [3, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(4, 25))])
def test_half_of_a_cluster(seed: int, tmp_path: Path) -> None:
    hold(lognormal(seed, 8, 1.5), 8, tmp_path)
