"""Generate the dashboard's trends for the 30 minutes before the demo starts.

At the default speed, these minutes are 30 hours of workload, and simulating all of it would delay the start by minutes.
The points are therefore made up: a seeded wave of demand with noise, which ends at the cluster's actual load.
"""

import math
import random

from ffd.cli.demo.work import HOUR_MS
from ffd.core.overview_pages import TrendPoint
from ffd.core.state.apply import State
from ffd.daemon.queries.trends import used_permille
from ffd.views.overview import TREND_POINTS_COUNT, TREND_STEP_MS

FAILURES_PER_NODE_HOUR = 0.14  # about what `workload.yaml` causes
WAVE_POINTS_COUNT = 34  # the period of the wave
LOWEST_DEMAND, SATURATING_DEMAND = 0.35, 0.7  # as parts of the current demand


def past_trends(state: State, speed: float, seed: int) -> tuple[TrendPoint, ...]:
    rng = random.Random(seed)
    used, queued = used_permille(state), sum(lane.count for lane in state.ready_queue.lanes.values())
    failed = FAILURES_PER_NODE_HOUR * len(state.capacity.nodes) * speed * TREND_STEP_MS / HOUR_MS
    points = []
    for age in range(TREND_POINTS_COUNT - 1, 0, -1):
        wave = (1 + math.cos(2 * math.pi * age / WAVE_POINTS_COUNT)) / 2
        demand = (LOWEST_DEMAND + (1 - LOWEST_DEMAND) * wave) * rng.uniform(0.92, 1.08)
        load = min(1.0, 0.4 + 0.6 * demand / SATURATING_DEMAND)
        points.append(
            TrendPoint(
                used_permille=round(used * load),
                queued_count=round(queued * demand * load**3),
                failed_count=int(failed * load * rng.lognormvariate(0, 0.35) + rng.random()),
            )
        )
    return tuple(points)
