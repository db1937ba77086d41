"""A brute-force gang scheduler for identical nodes, used to cross-check scheduler benchmarks 3 and 4.

`bench.convert` stores its FIFO, SJF and backfill results in `philly_2017_10_reference.json`.
To stay independent, this module must not use any ffd code.
"""

from bisect import insort
from heapq import heappop, heappush
from typing import NamedTuple

NODES_COUNT = 80  # The size of the cluster on which the Philly trace is replayed.
GPUS = 8  # Per node.
WINDOW_COUNT = 256  # The backfill policy considers this many jobs after the first blocked job.


class Job(NamedTuple):
    """A job from the trace, which runs as one gang."""

    at_s: int
    duration_s: int
    gpus: int
    tenant: str


def queue_times(jobs: list[Job], node_count: int, policy: str) -> list[int]:
    """Simulate a scheduling policy and return each job's wait in seconds.

    The policies `fifo` and `sjf` stop at the first job that does not fit. With `backfill` (EASY backfilling), later
    jobs may start if they fit now and will finish before the blocked job starts.
    """
    free, ends = [GPUS] * node_count, list[tuple[int, int]]()
    places: dict[int, dict[int, int]] = {}
    waits, queue, arrivals = [0] * len(jobs), list[tuple[int, int]](), list(range(len(jobs)))[::-1]

    def shift(placement: dict[int, int], sign: int) -> None:
        for node, count in placement.items():
            free[node] += sign * count

    while arrivals or ends:
        event_times = [ends[0][0]] if ends else []
        now_s = min([*event_times, jobs[arrivals[-1]].at_s] if arrivals else event_times)
        while ends and ends[0][0] == now_s:
            shift(places.pop(heappop(ends)[1]), 1)
        while arrivals and jobs[arrivals[-1]].at_s == now_s:
            k = arrivals.pop()
            insort(queue, (jobs[k].duration_s if policy == "sjf" else 0, k))
        for k in _schedule(jobs, [k for _, k in queue], free, ends, places, now_s, policy):
            queue.remove((jobs[k].duration_s if policy == "sjf" else 0, k))
            waits[k] = now_s - jobs[k].at_s
            heappush(ends, (now_s + jobs[k].duration_s, k))
    return waits


def _schedule(
    jobs: list[Job],
    queue: list[int],
    free: list[int],
    ends: list[tuple[int, int]],
    places: dict[int, dict[int, int]],
    now_s: int,
    policy: str,
) -> list[int]:
    """Run one scheduling pass and return the indexes of the started jobs. Updates `free` and `places` in place."""
    started: list[int] = []
    head_s: int | None = None  # The start time of the first blocked job.
    too_large = GPUS * len(free) + 1  # The smallest gang size known not to fit in this pass.
    seen_count = 0
    for k in queue:
        job = jobs[k]
        if head_s is not None:
            seen_count += 1
            if seen_count > WINDOW_COUNT:
                break
            if now_s + job.duration_s > head_s or job.gpus >= too_large:
                continue
        place = place_gang(free, job.gpus)
        if place is not None:
            for node, count in place.items():
                free[node] -= count
            places[k] = place
            started.append(k)
            continue
        if policy != "backfill":
            break
        too_large = min(too_large, job.gpus) if job.gpus <= GPUS else too_large
        if head_s is None:
            now_running = [(now_s + jobs[s].duration_s, s) for s in started]
            head_s = _earliest_s(free, sorted([*ends, *now_running]), places, job.gpus)
    return started


def place_gang(free: list[int], gpus: int) -> dict[int, int] | None:
    """Place a gang and return its GPU count on each node, or None if the whole gang does not fit.

    A gang with up to 8 GPUs goes on the node with the fewest free GPUs that fits it. A larger gang fills whole empty
    nodes, and its remainder is placed by the same best-fit rule. Ties go to the lowest node index.
    """
    empty = [node for node, count in enumerate(free) if count == GPUS][: gpus // GPUS]
    whole, rest = (dict.fromkeys(empty, GPUS), gpus % GPUS) if gpus >= GPUS else ({}, gpus)
    if len(whole) < gpus // GPUS:
        return None
    if rest:
        others = [(count, node) for node, count in enumerate(free) if count >= rest and node not in whole]
        if not others:
            return None
        whole[min(others)[1]] = rest
    return whole


def _earliest_s(free: list[int], ends: list[tuple[int, int]], places: dict[int, dict[int, int]], gpus: int) -> int:
    """Return the earliest time at which enough running jobs will have finished to fit a gang with `gpus` GPUs."""
    future_free = list(free)
    for k, (end_s, job) in enumerate(ends):
        for node, count in places[job].items():
            future_free[node] += count
        is_last = k + 1 == len(ends) or ends[k + 1][0] > end_s
        if is_last and place_gang(future_free, gpus) is not None:
            return end_s
    raise ValueError(f"a gang with {gpus} GPUs does not fit in the empty cluster")
