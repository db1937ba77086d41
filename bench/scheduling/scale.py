"""Scheduler benchmark 8: measure step time with 0, 10,000 and 1,000,000 pending gangs.

The cluster has 10,000 nodes with 8 GPUs each, and 1,000 projects. Pending gangs are submitted as fan-outs by all
projects, in 20 classes (4 sizes x 5 durations). In each timed step, one gang of 2 to 16 nodes finishes and others are
admitted. The time includes processing the finished gang's exit reports.
"""

import time
from collections.abc import Iterator
from pathlib import Path

from bench.scheduling.load import DAY, SECOND, SIZES, Loop, document, projects, quantile_ms, submit
from bench.scheduling.review import review_rows
from bench.scheduling.rows import Row, at_least, at_most, info_row
from ffd.core.spec import Spec

HOURS = (1, 3, 6, 12, 24)
CLASSES = tuple((size, hours * 3_600 * SECOND) for size in SIZES for hours in HOURS)
BATCH_COUNT = 32  # Gangs that finish and are replaced in each step of `churn`.
BUDGET_MS = 50  # The longest acceptable event loop stall.
PAGE_BYTES = 4_096


def run() -> Iterator[Row]:
    loop = Loop()
    start_s = time.process_time()
    loop.fill()
    took_s = time.process_time() - start_s
    yield info_row(
        "8 filling 10,000 empty nodes", f"{loop.admitted_count / took_s:,.0f} gangs/s", f"{loop.admitted_count:,} gangs"
    )
    yield at_least(
        "8 admissions/s under churn, scheduling loop only", churn(loop, 3_000), 1_000, note="stretch goal 3,000"
    )
    yield _step_time_row("0", loop, 500)
    add_pending(loop, 10_000)
    yield _step_time_row("10,000", loop, 500)
    yield info_row("8 admissions/s, 10,000 pending gangs", f"{churn(loop, 3_000):,.0f}/s", "CI limits their calls")
    before_bytes, start_s = resident_bytes(), time.process_time()
    add_pending(loop, 990_000)
    took_s, grown = time.process_time() - start_s, resident_bytes() - before_bytes
    yield info_row(
        "8 memory for 990,000 more pending gangs",
        f"{grown / 1e6:,.0f} MB",
        f"{grown / 990_000:,.0f} bytes each; in {took_s:.0f} s",
    )
    yield _step_time_row("1,000,000", loop, 300)
    yield from blocked_queue_rows()
    yield from review_rows()
    loop = Loop(shares=1)
    loop.fill()
    add_pending(loop, 10_000)
    rate = f"{churn(loop, 300):,.0f}/s"
    yield info_row(
        "8 admissions/s, 10,000 pending gangs, reclaiming quota", rate, "dominated by preemption victim selection"
    )


def _step_time_row(label: str, loop: Loop, count: int) -> Row:
    """Time `count` steps in which one gang finishes and its nodes are reallocated."""
    samples = [_replace_gang(loop) for _ in range(count)]
    median_ms, max_ms = quantile_ms(samples, 0.5), max(samples) * 1_000
    note = f"p50 {median_ms:.2f} ms, max {max_ms:.1f} ms"
    return at_most(f"8 p99 step time, {label} pending gangs", quantile_ms(samples, 0.99), BUDGET_MS, "ms", note)


def _replace_gang(loop: Loop) -> float:
    ended = loop.any_running()
    ranks = loop.running[ended]
    inputs = loop.finish(ended)
    if not loop.state.wants_cycle():
        inputs.append(_new_submission(loop, ranks))
    took_s = loop.step(inputs)
    loop.run_until_idle()
    return took_s


def _new_submission(loop: Loop, size: int) -> object:
    hours = loop.rng.choice(HOURS)
    return submit(document(size, hours * 3_600 * SECOND), loop.rng.choice(projects()))


def churn(loop: Loop, count: int) -> float:
    """Return the admissions per second while gangs finish and arrive at the same rate."""
    before, took_s = loop.admitted_count, 0.0
    while loop.admitted_count < before + count:
        inputs = []
        for attempt in loop.rng.sample(list(loop.running), BATCH_COUNT):
            inputs.append(_new_submission(loop, loop.running[attempt]))
            inputs = [*loop.finish(attempt), *inputs]
        took_s += loop.step(inputs)
        took_s += loop.run_until_idle()
    return (loop.admitted_count - before) / took_s


def add_pending(loop: Loop, count: int) -> None:
    """Add `count` pending gangs, spread across projects, sizes and durations."""
    items_count = max(1, count // (len(CLASSES) * len(projects())))
    specs = [document(size, run_ms, items_count) for size, run_ms in CLASSES]
    left, batch = count, []
    while left > 0:
        for spec in specs:
            for project in projects():
                if left > 0:
                    batch.append(submit(spec, project))
                    left -= items_count
                if len(batch) == 500:
                    loop.step(batch)
                    loop.run_until_idle()
                    batch = []
    loop.step(batch)
    loop.run_until_idle()


def blocked_queue_rows() -> Iterator[Row]:
    """Compare the time to admit a gang with an empty queue and with 100,000 blocked gangs ahead of it."""
    loop = Loop()
    loop.fill(leave_nodes=2)
    spec, names = document(2, 60 * SECOND), projects()
    empty_samples = [_admit(loop, spec, names) for _ in range(300)]
    blocked = [document(size, DAY, 5) for size in range(18, 58, 2)]
    for first in range(0, len(names), 25):
        loop.step([submit(wide, name) for wide in blocked for name in names[first : first + 25]])
        loop.run_until_idle()
    blocked_samples = [_admit(loop, spec, names) for _ in range(300)]
    for quantile, percentile in ((0.5, "p50"), (0.99, "p99")):
        empty_ms, blocked_ms = quantile_ms(empty_samples, quantile), quantile_ms(blocked_samples, quantile)
        yield at_most(
            f"8 {percentile} admission time behind 100,000 blocked gangs",
            blocked_ms,
            2 * empty_ms,
            "ms",
            f"2 x {empty_ms:.2f} ms with an empty queue",
        )


def _admit(loop: Loop, spec: Spec, names: list[str]) -> float:
    """Run one gang to completion and return the CPU seconds of the step that admitted it."""
    before = set(loop.running)
    took_s = loop.step([submit(spec, loop.rng.choice(names))])
    new = [attempt for attempt in loop.running if attempt not in before]
    assert len(new) == 1, f"expected one admitted gang, got {len(new)}"
    loop.run_until_idle()
    loop.step(loop.finish(new[0]))
    loop.run_until_idle()
    return took_s


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * PAGE_BYTES
