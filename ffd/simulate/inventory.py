"""Parse the nodes of a simulated cluster, from a shorthand such as `80x8:H100` or from a file of node groups.

    nodes:
      - {name: h100, count: 64, gpus: H100:8, gpu_memory: 80Gi, cpus: 128, memory: 1Ti, rdma: true,
         labels: {zone: a}, domains: {rack: 8, block: 32}}        # 8 nodes per rack, 32 per block
      - {name: cpu, count: 16, cpus: 64, memory: 256Gi}

Nodes and topology domains are numbered within their group, e.g. `h100-0000` and `h100-rack-000`.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Annotated

from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from ffd.compiler.diagnostics import Diagnostics
from ffd.compiler.raw import Count, Positive, Raw, Size
from ffd.compiler.source import Parsed
from ffd.core.model import Node
from ffd.core.spec_rules.scalars import InvalidScalar, cpu_millis, gpus, size_bytes
from ffd.errors import Refusal
from ffd.plugins.support.pretend import MAX_NODES, parse_pretend
from ffd.simulate.files import STDIN, read_mapping

Name = Annotated[str, Meta(description="a name")]


class RawGroup(Raw, frozen=True, gc=False):
    """A group of identical nodes."""

    name: Name
    count: Positive | UnsetType = UNSET
    gpus: int | str | UnsetType = UNSET
    gpu_memory: Size | UnsetType = UNSET
    cpus: int | float | str | UnsetType = UNSET
    memory: Size | UnsetType = UNSET
    disk: Size | UnsetType = UNSET
    slots: Positive | UnsetType = UNSET
    rdma: bool | UnsetType = UNSET
    labels: dict[str, str] | UnsetType = UNSET
    domains: dict[str, Positive] | UnsetType = UNSET
    mig: dict[str, Count] | UnsetType = UNSET
    taints: list[str] | UnsetType = UNSET


class RawInventory(Raw, frozen=True, gc=False):
    nodes: list[RawGroup]


def read_nodes(text: str) -> tuple[Node, ...]:
    """Parse the value of `--nodes`, which is a file name or a shorthand such as `16x8:H100`.

    Raises `InvalidInput` if the file is invalid, and `Refusal` if the value is neither a file nor a shorthand.
    """
    if text != STDIN and not Path(text).exists():
        try:
            return parse_pretend(text)
        except Refusal:
            hint = "pass a value such as 16x8:H100, or the path of a YAML file with a `nodes:` list"
            message = f"the nodes must be NODESxGPUS:MODEL or an existing file, got `{text}`"
            raise Refusal(message, field="--nodes", hint=hint) from None
    nodes: tuple[Node, ...] = read_mapping(text, RawInventory, _nodes)
    return nodes


def more_nodes(text: str, there: tuple[Node, ...]) -> tuple[Node, ...]:
    """Parse the value of `--add-nodes`, given the cluster's existing nodes in `there`.

    The names of the new nodes and of their topology domains, such as racks, get a prefix to avoid name conflicts. A
    group's `labels` stay as written, because tasks select nodes by them.
    """
    taken = {node.name for node in there}
    added = read_nodes(text)
    prefixes = ("added", *(f"added{k}" for k in range(2, MAX_NODES)))
    prefix = next(name for name in prefixes if f"{name}-{added[0].name}" not in taken)
    is_shorthand = text != STDIN and not Path(text).exists()

    def renamed(node: Node) -> Node:
        group = node.name.rpartition("-")[0]
        domains = {
            level: f"{prefix}-{value}"
            for level, value in node.labels.items()
            if is_shorthand or value.startswith(f"{group}-{level}-")
        }
        return replace(node, name=f"{prefix}-{node.name}", labels={**node.labels, **domains})

    return tuple(map(renamed, added))


def _nodes(raw: RawInventory, errors: Diagnostics, parsed: Parsed) -> tuple[Node, ...]:
    nodes: list[Node] = []
    names: set[str] = set()
    for index, group in enumerate(raw.nodes):
        if group.name in names:
            errors.add(("nodes", index, "name"), f"duplicate node group name `{group.name}`")
        names.add(group.name)
        count = 1 if group.count is UNSET else group.count
        if len(nodes) + count > MAX_NODES:
            errors.add(("nodes", index), f"the cluster exceeds the limit of {MAX_NODES} nodes", code="limit")
            return ()
        nodes += _group(group, count, index, errors)
    if not nodes:
        errors.add(("nodes",), "the cluster must have at least one node")
    return tuple(sorted(nodes, key=lambda node: node.name))


def _group(group: RawGroup, count: int, index: int, errors: Diagnostics) -> list[Node]:
    read = _FieldParser(group, index, errors)
    gpu_count, model = read("gpus", gpus, (0, ""))
    labels = {} if group.labels is UNSET else group.labels
    domains = {} if group.domains is UNSET else group.domains
    template = Node(
        group.name,
        gpu_type=model or ("GPU" if gpu_count else ""),
        gpu_count=gpu_count,
        gpu_memory_bytes=read("gpu_memory", size_bytes, 0),
        cpu_millis=read("cpus", cpu_millis, 0),
        memory_bytes=read("memory", size_bytes, 0),
        disk_bytes=read("disk", size_bytes, 0),
        slot_count=110 if group.slots is UNSET else group.slots,
        rdma=group.rdma is True,
        mig={} if group.mig is UNSET else group.mig,
        taints=() if group.taints is UNSET else tuple(sorted(group.taints)),
    )
    nodes = []
    for number in range(count):
        domain_labels = {level: f"{group.name}-{level}-{number // size:03}" for level, size in domains.items()}
        nodes.append(replace(template, name=f"{group.name}-{number:04}", labels={**labels, **domain_labels}))
    return nodes


class _FieldParser:
    """A parser for the fields of a node group that have their own syntax, such as `H100:8` or `80Gi`."""

    def __init__(self, group: RawGroup, index: int, errors: Diagnostics) -> None:
        self._group, self._index, self._errors = group, index, errors

    def __call__[T](self, field: str, parse: Callable[[object], T], missing: T) -> T:
        value = getattr(self._group, field)
        if value is UNSET:
            return missing
        try:
            return parse(value)
        except InvalidScalar as error:
            self._errors.add(("nodes", self._index, field), error.message, hint=error.hint)
            return missing
