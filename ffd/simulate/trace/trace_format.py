"""What a form of table says of itself; and what the job records of other schedulers have in common.

They say what a job held on a cluster of theirs. It is simulated on another one, so a job asks for what is counted
there: for its GPUs; on a cluster without GPUs, for its CPUs. Called by `sacct`, `swf`, `alibaba` and `reader`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from ffd.core.model import Node

Row = dict[str, str]  # column -> cell


class LeftOut(Exception):
    """A row that is no job that ran. Its text says what such rows are: `steps of jobs`."""


class Cluster:
    """What a table must know of the simulated cluster: the GPUs and CPUs of its largest nodes, and the models."""

    def __init__(self, nodes: Iterable[Node] = (), gpus: int = 0) -> None:
        nodes = tuple(nodes)
        self.gpus = max((node.gpu_count for node in nodes), default=gpus)
        self.cpus = max((node.cpu_millis // 1_000 for node in nodes), default=0)
        self._models = {node.gpu_type.lower(): node.gpu_type for node in nodes if node.gpu_type}
        self.missing: set[str] = set()  # models that were asked for and are not there

    def held(self, gpus: float, cpus: float, nodes: int = 0) -> Row:
        """The cells of ours that ask for it. `nodes`: how many it was spread over, if that is known. LeftOut: it held
        nothing of what is counted."""
        if self.gpus:
            if not gpus:
                raise LeftOut("jobs without GPUs")
            each = (
                gpus / nodes if nodes and not gpus % nodes and gpus <= nodes * self.gpus else each_of(gpus, self.gpus)
            )
            return {"gpus_per_replica": f"{each:g}", "replicas": f"{gpus / each:.0f}"}
        if not cpus:
            raise LeftOut("jobs without CPUs")
        replicas = nodes if cpus <= nodes * self.cpus else math.ceil(cpus / max(self.cpus, 1))
        return {"cpus": f"{cpus / replicas:.3f}", "replicas": str(replicas)}

    def models(self, names: Iterable[str]) -> str:
        """As the column `gpu_type` has them, without those that are not there: then any model is taken."""
        names = [name for name in names if name]
        self.missing.update(name for name in names if name.lower() not in self._models)
        return "|".join(dict.fromkeys(self._models[name.lower()] for name in names if name.lower() in self._models))


def each_of(gpus: float, largest: int) -> float:
    """GPUs of each replica: all alike, each as large as a node of this size takes. 16 on nodes of 8 are 8 and 8; 12 are
    6 and 6; 11 are eleven of 1; a part of a GPU stays whole."""
    if gpus <= 1:
        return gpus
    return next(each for each in range(int(min(gpus, max(largest, 1))), 0, -1) if gpus % each == 0)


class Form(NamedTuple):
    """A form of table. `columns`: those it reads -> which column of ours they become ("" = they help with others).
    `marks`: columns by which its header is recognised. `needs`: of each group one must be there. `cells`: what a row is
    in our columns; raises LeftOut or Cell. `hint`: how to get such a table."""

    name: str
    columns: Mapping[str, str]
    marks: frozenset[str]
    needs: tuple[tuple[str, ...], ...]
    cells: Callable[[Row, Cluster], Row]
    hint: str = ""
    header: tuple[str, ...] = ()  # of tables that have none

    def source_of(self, ours: str, header: Iterable[str]) -> str:
        """The column of the table that became this one of ours."""
        return next((name for name in header if self.columns.get(name) == ours), ours)


def limit_of(limit_s: float, duration_s: float) -> str:
    """The cell `timeout` of a job that had this limit (0: none) and took so long. Schedulers let a job run on for some
    seconds, or do not insist at all; it did not fail by that, so its limit is then the whole minutes that it took."""
    if not limit_s:
        return ""
    return f"{limit_s:.0f}s" if duration_s <= limit_s else f"{math.ceil(duration_s / 60)}m"
