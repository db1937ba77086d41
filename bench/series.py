"""Measure the cost of `ffd.progress` in a real task, and of reading its 1,000,000 points from the daemon.

The baseline is the same loop with a call that has no metrics, and so buffers no point.
"""

import sys
import time

import anyio

from bench.daemon import daemon, document, until_idle
from bench.table import show, verdict

CALLS_COUNT = 1_000_000
# The CPU time covers the SDK's background thread, and sending the last points.
PROGRAM = f"""
import ffd, sys, time
from ffd.sdk.task_api.session import close_session
ffd.params()
names = sys.argv[1:]
began_s = time.process_time()
for step in range({CALLS_COUNT} // max(1, len(names))):
    ffd.progress(step, **dict.fromkeys(names, 1 / (step + 3)))
close_session()
ffd.set_output("us", (time.process_time() - began_s) / (step + 1) * 1e6)
"""
CASES = {"no metric (baseline)": [], "1 metric": ["loss"], "4 metrics": ["loss", "accuracy", "lr", "grad_norm"]}


async def measure() -> None:
    rows = []
    async with daemon() as server, server.client() as client:
        for index, (label, names) in enumerate(CASES.items()):
            task = {"command": [sys.executable, "-c", PROGRAM, *names], "outputs": {"us": "float"}}
            before_s = server.cpu_s()
            await client.submit(document(f"case{index}", {"t": task}))
            await until_idle(client, "0.0")
            call_us = (await client.items(f"case{index}", "t"))[0].outputs["us"]
            remark = verdict(call_us, 10, 5, less=True) if names else ""
            rows.append((f"task CPU per call, {label}", f"{call_us:.1f} µs", remark))
            rows.append(("  daemon CPU for the whole task", f"{server.cpu_s() - before_s:.2f} s", ""))
        size = (server.state / "runs/2/t.0.1.metrics").stat().st_size
        rows.append(("file size per point, 1 metric", f"{size / CALLS_COUNT:.0f} bytes", ""))
        for label, points in (("downsampled, first read", 1_000), ("downsampled, again", 1_000), ("all points", 0)):
            before_s, began_s = server.cpu_s(), time.monotonic()
            (series,) = (await client.series("case1", points=points)).series
            assert series.point_count == CALLS_COUNT
            remark = f"{len(series.steps):,} points in {time.monotonic() - began_s:.2f} s"
            rows.append((f"daemon CPU to read, {label}", f"{server.cpu_s() - before_s:.2f} s", remark))
    show(rows)


def main() -> None:
    anyio.run(measure)
