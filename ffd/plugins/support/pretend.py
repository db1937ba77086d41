"""Simulated nodes for laptops, demos and `ffd simulate`.

For example, `16x8:H100` describes 16 nodes with 8 H100 GPUs each. Scheduling works as usual, but the GPUs do not exist.
"""

import re

from ffd.core.model import Node
from ffd.errors import Refusal

MAX_NODES, MAX_GPUS_PER_NODE = 20_000, 64
NODES_PER_RACK, RACKS_PER_BLOCK, NUMA_NODES = 16, 4, 2

_NODE_GROUP = re.compile(r"([0-9]{1,5})x([0-9]{1,2})(?::([A-Za-z0-9._-]{1,40}))?")


def parse_pretend(text: str) -> tuple[Node, ...]:
    """Create simulated nodes from a comma-separated list of `NODESxGPUS[:MODEL]` groups.

    The nodes are named `node-0000`, `node-0001` and so on, with 16 nodes per rack and 4 racks per block. Each node has
    128 CPUs, 1 TiB of memory and 2 NUMA nodes. Raises Refusal if `text` is invalid.
    """
    nodes: list[Node] = []
    for group in text.split(","):
        match = _NODE_GROUP.fullmatch(group)
        count, gpus = (int(match[1]), int(match[2])) if match else (0, 0)
        if not match or not 1 <= count <= MAX_NODES - len(nodes) or gpus > MAX_GPUS_PER_NODE:
            raise Refusal(
                f"invalid simulated nodes {text!r}: expected NODESxGPUS:MODEL",
                field="daemon.pretend",
                hint="for example 16x8:H100 or 16x8:H100,4x8:A100; use 4x0 for nodes without GPUs",
            )
        nodes += [_node(number, gpus, match[3] or "GPU") for number in range(len(nodes), len(nodes) + count)]
    return tuple(nodes)


def _node(number: int, gpus: int, model: str) -> Node:
    rack, block = number // NODES_PER_RACK, number // (NODES_PER_RACK * RACKS_PER_BLOCK)
    return Node(
        f"node-{number:04}",
        gpu_type=model if gpus else "",
        gpu_count=gpus,
        gpu_memory_bytes=80 << 30 if gpus else 0,
        cpu_millis=128_000,
        memory_bytes=1 << 40,
        disk_bytes=8 << 40,
        rdma=True,
        numa=tuple(index * NUMA_NODES // gpus for index in range(gpus)),
        labels={"rack": f"rack-{rack:03}", "block": f"block-{block:02}", "nvlink": f"node-{number:04}"},
    )
