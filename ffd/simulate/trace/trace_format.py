"""Define trace formats, and provide helpers for converting traces from other schedulers.

Those traces were recorded on hardware that may differ from the simulated cluster. A converted job therefore keeps only
its GPU request. If the simulated cluster has no GPUs, the job keeps only its CPU request.
"""

import math
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from ffd.core.model import Node

Row = dict[str, str]  # column -> cell


class SkipRow(Exception):
    """Raised to skip a row that cannot be simulated as a job. The message names the category, e.g. `job steps`."""


class Cluster:
    """The properties of the simulated cluster that trace conversion needs: its largest node sizes and GPU models."""

    def __init__(self, nodes: Iterable[Node] = (), gpus: int = 0) -> None:
        nodes = tuple(nodes)
        self.gpus = max((node.gpu_count for node in nodes), default=gpus)
        self.cpus = max((node.cpu_millis // 1_000 for node in nodes), default=0)
        self._models = {node.gpu_type.lower(): node.gpu_type for node in nodes if node.gpu_type}
        self.missing: set[str] = set()  # requested GPU models that the cluster does not have

    def resource_cells(self, gpus: float, cpus: float, nodes: int = 0) -> Row:
        """Split a job's total GPUs among replicas, and return the result as cells of ffd's CSV format.

        If the simulated cluster has no GPUs, split the CPUs instead. Raise `SkipRow` if the job used none of that
        resource. `nodes` is the number of nodes that the job originally ran on, or 0 if unknown.
        """
        if self.gpus:
            if not gpus:
                raise SkipRow("jobs without GPUs")
            per_replica = (
                gpus / nodes
                if nodes and not gpus % nodes and gpus <= nodes * self.gpus
                else gpus_per_replica(gpus, self.gpus)
            )
            return {"gpus_per_replica": f"{per_replica:g}", "replicas": f"{gpus / per_replica:.0f}"}
        if not cpus:
            raise SkipRow("jobs without CPUs")
        replicas = nodes if cpus <= nodes * self.cpus else math.ceil(cpus / max(self.cpus, 1))
        return {"cpus": f"{cpus / replicas:.3f}", "replicas": str(replicas)}

    def models(self, names: Iterable[str]) -> str:
        """Format GPU models for the `gpu_type` column, omitting models that the cluster does not have.

        An empty result lets the job run on any model.
        """
        names = [name for name in names if name]
        self.missing.update(name for name in names if name.lower() not in self._models)
        return "|".join(dict.fromkeys(self._models[name.lower()] for name in names if name.lower() in self._models))


def gpus_per_replica(gpus: float, largest: int) -> float:
    """Choose the number of GPUs per replica for a job that needs `gpus` GPUs in total.

    The result is the largest divisor of `gpus` that fits on a node with `largest` GPUs. For example, on 8-GPU nodes, a
    job with 12 GPUs gets 6 per replica, and a job with 11 GPUs gets 1 per replica. A fractional GPU is not divided.
    """
    if gpus <= 1:
        return gpus
    return next(per_replica for per_replica in range(int(min(gpus, max(largest, 1))), 0, -1) if gpus % per_replica == 0)


class TraceFormat(NamedTuple):
    """A tabular trace format, and its mapping to ffd's own (native) CSV format.

    Attributes:
        columns: The native column for each of the format's columns, or "" if there is no direct equivalent.
        marks: The columns that identify this format in a header.
        needs: The required columns, in groups. The trace must have at least one column from each group.
        cells: Converts a row to the native columns. It may raise `SkipRow` or `CellError`.
        hint: Tells the user how to export a trace in this format.
        header: The column names, for a format that has no header row.
    """

    name: str
    columns: Mapping[str, str]
    marks: frozenset[str]
    needs: tuple[tuple[str, ...], ...]
    cells: Callable[[Row, Cluster], Row]
    hint: str = ""
    header: tuple[str, ...] = ()

    def source_of(self, ours: str, header: Iterable[str]) -> str:
        """Translate `ours`, a column name of ffd's CSV format, to the matching column in the trace's `header`.

        For example, `submit_s` becomes `submit` in a Slurm trace. Return `ours` if no column matches.
        """
        return next((name for name in header if self.columns.get(name) == ours), ours)


def limit_of(limit_s: float, duration_s: float) -> str:
    """Convert a job's time limit to a value for the `timeout` column, or "" if `limit_s` is 0 (no limit).

    Other schedulers may let a job overrun its limit. To keep that job from timing out in the simulation, its timeout
    becomes its actual duration, rounded up to whole minutes.
    """
    if not limit_s:
        return ""
    return f"{limit_s:.0f}s" if duration_s <= limit_s else f"{math.ceil(duration_s / 60)}m"
