"""Test that a large gang does not starve when jobs with the same name vary in duration (L8).

The gang must wait at most twice as long as it would if all durations were known. With random durations, that is a
bound on the mean: one unexpectedly long job on a reserved node delays the gang under any policy.
"""

import math
from pathlib import Path
from random import Random

import pytest
from support import effort

from ffd.core import events as ev
from ffd.simulate.inventory import read_nodes
from ffd.simulate.scenario import Scenario, read_workload, start

HOUR_S = 3_600
NODE_GPUS = 8
Row = tuple[int, int, int, str, str]  # submit_s, duration_s, gpus, project, name


def lognormal(seed: int, nodes_count: int, days: float) -> list[Row]:
    """Generate 1-GPU jobs (median 1 h, 120% load), plus a gang that requests half of the cluster after 10 h."""
    rng, now_s = Random(seed), 0.0
    rows: list[Row] = [(10 * HOUR_S, HOUR_S, nodes_count * NODE_GPUS // 2, "b", "gang")]
    interval_s = HOUR_S * math.exp(0.5) / (1.2 * nodes_count * NODE_GPUS)
    while now_s < days * 24 * HOUR_S:
        now_s += rng.expovariate(1 / interval_s)
        rows.append((int(now_s), max(1, int(rng.lognormvariate(math.log(HOUR_S), 1))), 1, "a", "train"))
    return sorted(rows)


def one_in_ten(days: float) -> list[Row]:
    """Generate nine 10-minute jobs for each 10-hour job, plus a gang that requests a whole node after 10 h."""
    count = int(days * 24 * HOUR_S / 431.25)
    rows = [(int(k * 431.25), 10 * HOUR_S if k % 10 == 9 else 600, 1, "a", "train") for k in range(count)]
    return sorted([*rows, (10 * HOUR_S, HOUR_S, NODE_GPUS, "b", "gang")])


def waited_ms(path: Path, nodes_count: int, *, knows: bool) -> int:
    """Return how long the gang in project `b` waits to start."""
    scenario = Scenario(nodes=read_nodes(f"{nodes_count}x8:H100"), workload=read_workload(str(path), knows=knows))
    world, start_times = start(scenario).world, list[int]()

    def admitted(at_ms: int, event: ev.ItemAdmitted) -> None:
        if world.state.workflows[event.attempt.workflow].row.project == "b":
            start_times.append(at_ms)

    world.on(ev.ItemAdmitted, admitted)
    while not start_times and world.run(steps_count=100):
        pass
    return start_times[0] - 10 * HOUR_S * 1_000


def assert_wait_is_bounded(traces: list[list[Row]], nodes_count: int, directory: Path) -> None:
    path, learned_ms, known_ms = directory / "trace.csv", 0, 0
    for rows in traces:
        lines = ["submit_s,duration_s,gpus,project,name", *(",".join(map(str, row)) for row in rows)]
        path.write_text("\n".join(lines))
        learned_ms += waited_ms(path, nodes_count, knows=False)
        known_ms += waited_ms(path, nodes_count, knows=True)
    assert learned_ms <= 2 * known_ms, f"{learned_ms / 3.6e6:.1f} h instead of {known_ms / 3.6e6:.1f} h"


def test_full_node_gang_does_not_starve_when_one_job_in_ten_is_long(tmp_path: Path) -> None:
    assert_wait_is_bounded([one_in_ten(5)], 1, tmp_path)


@pytest.mark.full
@pytest.mark.scaled
def test_half_cluster_gang_does_not_starve(tmp_path: Path) -> None:
    assert_wait_is_bounded([lognormal(seed, 8, 1.5) for seed in effort.seeds([3], fresh=10)], 8, tmp_path)
