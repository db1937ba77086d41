"""What a changed node of 10,000 costs: a step of the core, and what the store must write. Bars: 5 ms, 2 KB."""

from __future__ import annotations

import time
from collections.abc import Callable
from statistics import median

import msgspec
from msgspec.structs import replace

from bench.scheduling.rows import Row, at_most, show, told
from ffd.core.model import Node, Use
from ffd.core.reports import InventoryReported
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.plugins.pretend import parse_pretend

NODES, TURNS_COUNT = "10000x8:H100", 25
STEP_MS, STORED_BYTES = 5, 2_048

Change = Callable[[tuple[Node, ...], int], tuple[Node, ...]]


def used(nodes: tuple[Node, ...], turn: int) -> tuple[Node, ...]:
    return (*nodes[:turn], replace(nodes[turn], others=Use(cpu_millis=turn + 1)), *nodes[turn + 1 :])


def labelled(nodes: tuple[Node, ...], turn: int) -> tuple[Node, ...]:
    labels = {**nodes[turn].labels, "turn": str(turn)}
    return (*nodes[:turn], replace(nodes[turn], labels=labels), *nodes[turn + 1 :])


def gone(nodes: tuple[Node, ...], turn: int) -> tuple[Node, ...]:
    return (*nodes[:turn], *nodes[turn + 1 :])


def measure(state: State, change: Change) -> tuple[float, int]:
    """(ms of a step, bytes of events and rows), each the median."""
    took_ms, stored_bytes = [], []
    for turn in range(TURNS_COUNT):
        report = InventoryReported(change(state.nodes, turn))
        start_s = time.process_time()
        decision = step(state, [report], turn)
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
    found = [told("all 10,000 nodes, once", f"{took_ms:,.0f} ms", f"{size / 1e6:.1f} MB of rows")]
    for what, change in (("others use more of one", used), ("one has another label", labelled), ("one is gone", gone)):
        step_ms, stored = measure(state, change)
        found.append(at_most(f"{what}: the step", step_ms, STEP_MS, "ms"))
        found.append(at_most(f"{what}: events and rows", stored, STORED_BYTES, "bytes"))
    return found


def main() -> None:
    show(rows())
