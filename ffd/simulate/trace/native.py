"""Our own columns, and the document that a row of them is. The form:

| column | meaning |
|---|---|
| `submit_s`, `duration_s` | when it came (seconds, or a date), and for how many seconds it ran; needed |
| `gpus` | GPUs in all, or a part of one; without `replicas`: split into equal replicas that fit the largest node |
| `replicas`, `gpus_per_replica` | the gang, as it is to be |
| `gpu_type` | models by preference, joined by `\\|` |
| `cpus`, `memory`, `gpu_memory` | of each replica: 4 or 500m; 64Gi |
| `topology`, `min_replicas`, `wait` | of the gang: any, same-node, nvlink, same-rack or a level; elastic floor; 10m |
| `project` (or `tenant`), `name`, `priority` | whose it is, what it is called, 0 to 1000 |
| `timeout` | its `timeout.run`: it is stopped then, and the scheduler plans with it |
| `retries`, `checkpoint` | tries after a failure; true or false |
| `exit_code` | 0 when empty |

An empty cell is the default. The records of other schedulers become these columns, too.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from ffd.simulate.trace.cells import Cell, whole
from ffd.simulate.trace.trace_format import Cluster, Form, Row, each_of

NAME = "job"
PER_ROW = ("submit_s", "duration_s", "exit_code")
ALIASES = {"tenant": "project"}
# The other columns describe the document; each says where in it its value stands.
PLACES: dict[str, tuple[str, ...]] = {
    "gpus": ("resources", "gpus"),
    "gpus_per_replica": ("resources", "gpus"),
    "replicas": ("gang", "replicas"),
    "gpu_type": ("resources", "gpu_type"),
    "gpu_memory": ("resources", "gpu_memory"),
    "cpus": ("resources", "cpus"),
    "memory": ("resources", "memory"),
    "topology": ("gang", "topology"),
    "min_replicas": ("gang", "min"),
    "wait": ("gang", "wait"),
    "timeout": ("timeout", "run"),
    "retries": ("retry", "max"),
    "checkpoint": ("checkpoint",),
}
WHOSE = ("project", "name", "priority")
COLUMNS = (*PER_ROW, *PLACES, *WHOSE)
NUMBERS = frozenset(COLUMNS) - {"gpu_type", "topology", "checkpoint", "project", "name"}
TOPOLOGIES = ("any", "same-node", "nvlink", "same-rack")  # other words are names of levels
_WHOLE = {"replicas": 1_000_000, "min_replicas": 1_000_000, "retries": 1_000_000, "priority": 1_000}  # and the most
_FLAGS = {"true": True, "yes": True, "1": True, "1.0": True, "false": False, "no": False, "0": False, "0.0": False}
_PART = re.compile(r"0?\.[0-9]{1,6}", re.ASCII)

OURS = Form(
    "csv",
    {**{name: name for name in COLUMNS}, **ALIASES},
    marks=frozenset({"submit_s"}),
    needs=(("submit_s",), ("duration_s",)),
    cells=lambda row, cluster: row,
)


def task_of(cells: Row, cluster: Cluster, report: Callable[[Cell], None]) -> dict[str, Any]:
    """The task of a row as a document has it. What is wrong with its cells is reported."""
    task: dict[str, Any] = {}
    for column, (*groups, field) in PLACES.items():
        if text := cells.get(column, "").strip():
            inner = task
            for group in groups:
                inner = inner.setdefault(group, {})
            try:
                inner[field] = value_of(column, text)
            except Cell as fault:
                report(fault)
                inner[field] = None
    try:
        _split(cells, task, cluster.gpus)
    except Cell as fault:
        if task["resources"]["gpus"] is not None:  # else it is reported already
            report(fault)
    return task


def value_of(column: str, text: str) -> Any:
    """A cell as a document has it."""
    if column in _WHOLE:
        return whole(column, text, _WHOLE[column])
    if column in ("gpus", "gpus_per_replica"):
        return _gpus(column, text)
    if column == "checkpoint":
        if text.lower() not in _FLAGS:
            raise Cell(column, f"expected true or false, got `{text[:40]}`")
        return _FLAGS[text.lower()]
    if column == "gpu_type":
        return text.split("|")
    if column == "cpus":
        try:
            return float(text)
        except ValueError:
            return text
    return {"level": text} if column == "topology" and text not in TOPOLOGIES else text


def _gpus(column: str, text: str) -> int | float:
    """8, or a part of one GPU: 0.25."""
    text = text.strip()
    return float(text) if _PART.fullmatch(text) and float(text) else whole(column, text, 1_000_000)


def _split(cells: Row, task: dict[str, Any], largest: int) -> None:
    """`gpus` are those of the whole gang: into replicas, all alike, that fit one node."""
    gpus = _gpus("gpus", cells["gpus"]) if cells.get("gpus", "").strip() else None
    each = cells.get("gpus_per_replica", "").strip()
    replicas = task.get("gang", {}).get("replicas")
    if gpus is None or (each and replicas is None and gpus == 0):
        return
    if each:
        per = _gpus("gpus_per_replica", each)
        replicas = replicas or max(1, int(gpus // (per or 1)))
        if abs(per * replicas - gpus) > 1e-6:
            raise Cell("gpus", f"{gpus} GPUs are not {replicas} replicas of {per}")
    elif replicas:
        per = gpus / replicas
        if gpus >= 1 and gpus % replicas:
            raise Cell("gpus", f"{gpus} GPUs cannot be split into {replicas} equal replicas")
    else:
        per = each_of(gpus, largest)
        replicas = round(gpus / per) if per else 1
    task.setdefault("resources", {})["gpus"] = int(per) if per >= 1 or not per else round(per, 3)
    if replicas > 1 or "gang" in task:
        task.setdefault("gang", {})["replicas"] = replicas
