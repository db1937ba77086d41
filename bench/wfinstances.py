"""Run 87 real workflow graphs (WfInstances, 29,438 tasks) concurrently as no-op tasks and verify every dependency.

The benchmark is skipped if the data is missing (see `bench.data`).
"""

import gzip
import json
import tempfile
import time
from pathlib import Path
from typing import Any

import anyio

from bench.baseline import transitions_per_s
from bench.daemon import daemon, document, follow
from bench.data import DATA, WFINSTANCES
from bench.table import show, verdict
from ffd.core.pages import EventPage

FILE = DATA / "dag" / "wfinstances.jsonl.gz"

Graph = dict[str, list[str]]  # task -> parents


def graphs() -> list[Graph]:
    """Load the graphs. Tasks are renamed to t0, t1 and so on, because their original names are not identifiers."""
    with gzip.open(FILE, "rt") as lines:
        executions = [json.loads(line) for line in lines]
    return [
        {f"t{k}": [f"t{p}" for p in task["parents"]] for k, task in enumerate(execution["tasks"])}
        for execution in executions
    ]


def source(k: int, graph: Graph) -> bytes:
    tasks: dict[str, Any] = {
        name: {"command": ["true"], "needs": parents} if parents else {"command": ["true"]}
        for name, parents in graph.items()
    }
    return document(f"wf{k}", tasks)


async def measure(dags: list[Graph]) -> tuple[float, list[EventPage], dict[int, int]]:
    async with daemon("--runtime", "virtual", "--pretend", "64x8:H100") as server, server.client() as client:
        sources = [source(k, graph) for k, graph in enumerate(dags)]
        graph_indexes: dict[int, int] = {}

        async def submit(k: int) -> None:
            graph_indexes[(await client.submit(sources[k])).workflow] = k

        commit = (await client.status()).commit_number
        start = time.perf_counter()
        async with anyio.create_task_group() as group:
            for k in range(len(sources)):
                group.start_soon(submit, k)
        events = await follow(client, f"{commit}.999999", len(sources))
        return time.perf_counter() - start, events, graph_indexes


def check_dependencies(dags: list[Graph], events: list[EventPage], graph_indexes: dict[int, int]) -> tuple[int, int]:
    """Verify the execution order and return (dependencies checked, violations).

    A violation is a task that never ran, or one that was admitted before its dependency finished.
    """
    position = {(e.number, e.index): k for k, e in enumerate(events)}
    ended: dict[tuple[int, str], int] = {}
    admitted: dict[tuple[int, str], int] = {}
    for event in events:
        key = (event.workflow, event.task)
        if event.kind == "TaskEnded":
            ended[key] = position[(event.number, event.index)]
        elif event.kind == "ItemAdmitted":
            admitted[key] = position[(event.number, event.index)]
    checked = violations = 0
    for workflow, k in graph_indexes.items():
        for name, parents in dags[k].items():
            violations += (workflow, name) not in ended
            for parent in parents:
                checked += 1
                violations += not ended.get((workflow, parent), 1 << 60) < admitted.get((workflow, name), -1)
    return checked, violations


def main() -> None:
    if message := WFINSTANCES.explain_missing():
        print(message)
        return
    dags = graphs()
    count = sum(map(len, dags))
    with tempfile.TemporaryDirectory(prefix="ffd-bench-") as directory:
        baseline = transitions_per_s(Path(directory), 5 * count, 500) / 5
    elapsed, events, graph_indexes = anyio.run(measure, dags)
    checked, violations = check_dependencies(dags, events, graph_indexes)
    show(
        [
            ("baseline: plain SQLite, 5 transitions per task, 500 per commit", f"{baseline:,.0f} tasks/s", ""),
            (
                f"{len(dags)} graphs, {count:,} tasks at once",
                f"{count / elapsed:,.0f} tasks/s",
                verdict(count / elapsed, 3000, 10000),
            ),
            ("dependencies checked", f"{checked:,}", "all respected" if not violations else f"{violations} VIOLATED"),
        ]
    )
