"""Measure the CPU time of the scheduler's periodic review of 10,000 lanes, as part of scheduler benchmark 8.

Each of 1,000 projects runs one gang on a full cluster, and has ten lanes of pending gangs. The time excludes the
searches that the review requests, which have their own rate limit.
"""

import time
from collections.abc import Iterator

from msgspec.structs import replace

from bench.scheduling.load import DAY, Loop, document, projects, quantile_ms, submit
from bench.scheduling.rows import Row, info_row, show
from ffd.core.queue.groups import NEVER
from ffd.core.scheduler.review import review_if_due
from ffd.core.state.apply import State
from ffd.core.step import step

# name -> (whether the projects have quotas, priority of the pending gangs)
CASES = {
    "quotas": (True, 500),
    "quotas, all urgent": (True, 900),
    "no quotas": (False, 500),
    "no quotas, all urgent": (False, 900),
}


def review_rows() -> Iterator[Row]:
    for name, (has_quotas, priority) in CASES.items():
        state = _full_cluster(has_quotas, priority)
        samples = [_time_review(state) for _ in range(15)]
        label = f"8 review of {len(state.ready_queue.lanes):,} lanes, {name}"
        yield info_row(label, f"{quantile_ms(samples, 0.5):.1f} ms", "median")


def _full_cluster(has_quotas: bool, priority: int) -> State:
    loop = Loop(len(projects()), has_quotas=has_quotas)
    running = document(1, DAY)
    loop.step([submit(running, project) for project in projects()])
    loop.run_until_idle()
    for size in range(2, 12):
        pending = document(size, DAY)
        batch = [replace(submit(pending, project), priority=priority) for project in projects()]
        step(loop.state, batch, loop.now_ms, _may_schedule=False)
    while loop.state.deferred_work:
        step(loop.state, [], loop.now_ms, _may_schedule=False)
    return loop.state


def _time_review(state: State) -> float:
    queue = state.ready_queue
    queue.review_at_ms = NEVER
    queue.reviewed_version = NEVER
    queue.preemption_checks.clear()
    start_s = time.process_time()
    review_if_due(state)
    return time.process_time() - start_s


if __name__ == "__main__":
    show(review_rows())
