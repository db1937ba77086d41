"""Random node failures for `ffd simulate --node-mtbf`.

Each node alternates between working for an exponentially distributed time and being absent for the repair time. A
node's failures depend only on the seed and its name. Two simulations that differ in their policy or in the number of
spare nodes therefore see the same failures on the nodes that they share.
"""

from collections.abc import Iterator
from hashlib import sha256
from heapq import merge
from itertools import count, groupby
from math import log
from operator import itemgetter

import msgspec

from ffd.core.model import Node
from ffd.core.reports import InventoryReported
from ffd.errors import Refusal
from ffd.simulate.engine import TimedInput

MAX_FAILURES = 1_000_000  # the expected number in one simulation


class NodeFailures(msgspec.Struct, frozen=True, kw_only=True):
    """How the simulated nodes fail, and how often the tasks protect their work against that.

    Attributes:
        mtbf_ms: The mean time that one node works before it fails.
        repair_ms: How long a failed node is absent.
        checkpoint_every_ms: How often a running task that has `checkpoint` saves one.
    """

    mtbf_ms: int
    repair_ms: int
    checkpoint_every_ms: int
    seed: int = 1


def inventory_reports(
    failures: NodeFailures, nodes: tuple[Node, ...], begin_ms: int, for_ms: int
) -> Iterator[TimedInput]:
    """Return the node list after each failure and repair, for `World.feed`. Raise `Refusal` if there are too many."""
    expected = len(nodes) * for_ms // (failures.mtbf_ms + failures.repair_ms)
    if expected > MAX_FAILURES:
        message = f"the simulation would have about {expected:,} node failures, but the limit is {MAX_FAILURES:,}"
        raise Refusal(message, field="--node-mtbf", hint="raise --node-mtbf, which applies to one node, or lower --for")

    def reports() -> Iterator[TimedInput]:
        down: set[str] = set()  # membership tests only
        for after_ms, changes in groupby(merge(*(_changes(failures, node.name) for node in nodes)), itemgetter(0)):
            if after_ms > for_ms:
                return
            down ^= {name for _, name in changes}
            yield begin_ms + after_ms, InventoryReported(tuple(node for node in nodes if node.name not in down)), None

    return reports()


def _changes(failures: NodeFailures, name: str) -> Iterator[tuple[int, str]]:
    """Yield the times at which a node fails and returns, in turn, each with the node's name."""
    at_ms = 0
    for number in count():
        # A hash replaces a random generator, which would need 2.5 kB of state for each node.
        bits = int.from_bytes(sha256(f"{failures.seed}/{number}/{name}".encode()).digest()[:6], "big")
        at_ms += max(1, round(-failures.mtbf_ms * log((bits + 1) / (1 << 48))))
        yield at_ms, name
        at_ms += failures.repair_ms
        yield at_ms, name
