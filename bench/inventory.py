"""Measure the step time and the bytes written when one of 10,000 nodes changes. The targets are 5 ms and 2 KB."""

import time
from collections.abc import Callable
from statistics import median

import msgspec
from msgspec.structs import replace

from bench.scheduling.rows import Row, at_most, info_row, show
from ffd.core.model import Node, Use
from ffd.core.reports import InventoryReported
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.plugins.support.pretend import parse_pretend

NODES, REPETITIONS = "10000x8:H100", 25
TARGET_STEP_MS, TARGET_BYTES = 5, 2_048

Change = Callable[[tuple[Node, ...], int], tuple[Node, ...]]


def change_usage(nodes: tuple[Node, ...], index: int) -> tuple[Node, ...]:
    return (*nodes[:index], replace(nodes[index], others=Use(cpu_millis=index + 1)), *nodes[index + 1 :])


def change_label(nodes: tuple[Node, ...], index: int) -> tuple[Node, ...]:
    labels = {**nodes[index].labels, "turn": str(index)}
    return (*nodes[:index], replace(nodes[index], labels=labels), *nodes[index + 1 :])


def remove_node(nodes: tuple[Node, ...], index: int) -> tuple[Node, ...]:
    return (*nodes[:index], *nodes[index + 1 :])


def measure(state: State, change: Change) -> tuple[float, int]:
    """Apply `change` repeatedly and return the median step time in ms and the median number of bytes to store."""
    took_ms, stored_bytes = [], []
    for index in range(REPETITIONS):
        report = InventoryReported(change(state.nodes, index))
        start_s = time.process_time()
        decision = step(state, [report], index)
        took_ms.append((time.process_time() - start_s) * 1_000)
        rows = sum(len(name) + len(row) for name, row in decision.rows.meta.items())
        stored_bytes.append(rows + len(msgspec.msgpack.encode(decision.events)))
    return median(took_ms), round(median(stored_bytes))


def rows() -> list[Row]:
    state = State()
    start_s = time.process_time()
    first = step(state, [InventoryReported(parse_pretend(NODES))], 0)
    took_ms = (time.process_time() - start_s) * 1_000
    size = sum(map(len, first.rows.meta.values()))
    results = [info_row("initial report of 10,000 nodes", f"{took_ms:,.0f} ms", f"{size / 1e6:.1f} MB of rows")]
    for label, change in (
        ("external usage changed", change_usage),
        ("label changed", change_label),
        ("node removed", remove_node),
    ):
        step_ms, stored = measure(state, change)
        results.append(at_most(f"{label}: step time", step_ms, TARGET_STEP_MS, "ms"))
        results.append(at_most(f"{label}: events and rows", stored, TARGET_BYTES, "bytes"))
    return results


def main() -> None:
    show(rows())
