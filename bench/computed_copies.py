"""Compare 1,000 copies of a three-task chain for a computed list with the same list given at submission.

The time runs from the submission to the workflow's end, with no-op tasks and a new daemon for each run. A client calls
`status` every 10 ms to measure pauses. The nested case has 200 copies, each of which computes a list of four.
"""

import statistics
import time
from typing import Any

import anyio

from bench.daemon import daemon, document
from bench.stall import CLUSTER, LatencyProbe
from bench.table import show, verdict

CHAIN = {
    "params": {"k": 0},
    "tasks": {
        "load": {"command": ["true", "${{ params.k }}"]},
        "fit": {"command": ["true", "${{ params.k }}"], "needs": ["load"]},
        "test": {"command": ["true", "${{ params.k }}"], "needs": ["fit"]},
    },
}
CASES = {"1,000 copies": (1_000,), "200 copies with 4 nested ones": (200, 4)}
TARGET_RATIO = 1.5
TARGET_PAUSE_MS = 1_000


def sweep(counts: tuple[int, ...], is_computed: bool) -> dict[str, Any]:
    if not counts:
        return CHAIN
    items: Any = list(range(counts[0]))
    if is_computed:  # A no-op task has no outputs, but it has one attempt.
        items = f"range({counts[0]} * tasks.plan.attempts)"
    trial = {"use": sweep(counts[1:], is_computed), "needs": ["plan"], "foreach": items, "with": {"k": "${{ item }}"}}
    return {"params": {"k": 0}, "tasks": {"plan": {"command": ["true"]}, "trial": trial}}


async def measure(counts: tuple[int, ...], is_computed: bool) -> tuple[float, float]:
    """Return the duration of one run in seconds, and the slowest `status` call in milliseconds."""
    source = document("sweep", **sweep(counts, is_computed))
    async with daemon(*CLUSTER) as server, server.client() as client:
        await client.submit(document("warm", **sweep((2,), is_computed)))
        probe = LatencyProbe(server)
        async with probe.during(client):
            start = time.perf_counter()
            await client.submit(source)
            while (await client.status()).workflow_count:
                await anyio.sleep(0.02)
            elapsed_s = time.perf_counter() - start
        page = await client.get("sweep")
        if page.state != "succeeded":
            raise RuntimeError(f"the sweep ended as {page.state}: {page.cause}")
        return elapsed_s, max(probe.longest.values())


def main(rounds: str = "3") -> None:
    rows = []
    for name, counts in CASES.items():
        given, computed = [], []
        for _ in range(int(rounds)):
            given.append(anyio.run(measure, counts, False))
            computed.append(anyio.run(measure, counts, True))
        given_s = statistics.median(seconds for seconds, _ in given)
        computed_s = statistics.median(seconds for seconds, _ in computed)
        ratio = computed_s / given_s
        pause_ms = max(pause for _, pause in computed)
        rows += [
            (f"{name}, given", f"{given_s:.2f} s", f"longest pause {max(pause for _, pause in given):.0f} ms"),
            (f"{name}, computed", f"{computed_s:.2f} s", f"{ratio:.2f}x, {verdict(ratio, TARGET_RATIO, less=True)}"),
            ("  longest pause", f"{pause_ms:.0f} ms", verdict(pause_ms, TARGET_PAUSE_MS, less=True)),
        ]
    show(rows)
