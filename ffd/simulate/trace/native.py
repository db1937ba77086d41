"""ffd's native CSV trace format, and the conversion of a row to a task definition.

| Column | Meaning |
|---|---|
| `submit_s` | The submission time, in seconds or as a date. Required. |
| `duration_s` | The run time in seconds. Required. |
| `gpus` | Total GPUs, or a fraction of one. By default, split into equal replicas that fit the largest node. |
| `replicas`, `gpus_per_replica` | The explicit size of the gang. |
| `gpu_type` | GPU models in order of preference, separated by vertical bars. |
| `cpus`, `memory`, `gpu_memory` | Resources per replica, e.g. 4 or 500m CPUs and 64Gi of memory. |
| `topology` | The gang's topology constraint: any, same-node, nvlink, same-rack or the name of a level. |
| `min_replicas`, `wait` | An elastic gang's minimum size, and how long it waits for its full size, e.g. 10m. |
| `project` (or `tenant`), `name`, `priority` | The job's project, name and priority (0 to 1000). |
| `timeout` | The task's `timeout.run`, which the scheduler also uses for planning. |
| `retries` | The number of retries after a failure. |
| `checkpoint` | Whether the task saves checkpoints: true or false. |
| `exit_code` | The job's exit code. The default is 0. |

An empty cell selects the default. Traces from other schedulers are converted to these columns.
"""

import re
from collections.abc import Callable
from typing import Any

from ffd.simulate.trace.cells import CellError, parse_int
from ffd.simulate.trace.trace_format import Cluster, Row, TraceFormat, gpus_per_replica

NAME = "job"
PER_ROW = ("submit_s", "duration_s", "exit_code")
ALIASES = {"tenant": "project"}
# The columns that define the task, each with the path of the field that it sets.
FIELD_PATHS: dict[str, tuple[str, ...]] = {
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
WORKFLOW_COLUMNS = ("project", "name", "priority")
COLUMNS = (*PER_ROW, *FIELD_PATHS, *WORKFLOW_COLUMNS)
NUMBERS = frozenset(COLUMNS) - {"gpu_type", "topology", "checkpoint", "project", "name"}
TOPOLOGIES = ("any", "same-node", "nvlink", "same-rack")  # any other value names a topology level
_INTEGER_LIMITS = {"replicas": 1_000_000, "min_replicas": 1_000_000, "retries": 1_000_000, "priority": 1_000}
_FLAGS = {"true": True, "yes": True, "1": True, "1.0": True, "false": False, "no": False, "0": False, "0.0": False}
_FRACTION = re.compile(r"0?\.[0-9]{1,6}", re.ASCII)

NATIVE = TraceFormat(
    "csv",
    {**{name: name for name in COLUMNS}, **ALIASES},
    marks=frozenset({"submit_s"}),
    needs=(("submit_s",), ("duration_s",)),
    cells=lambda row, cluster: row,
)


def task_of(cells: Row, cluster: Cluster, report: Callable[[CellError], None]) -> dict[str, Any]:
    """Convert a row to a task definition in the workflow file format. Call `report` for each invalid cell."""
    task: dict[str, Any] = {}
    for column, (*groups, field) in FIELD_PATHS.items():
        if text := cells.get(column, "").strip():
            inner = task
            for group in groups:
                inner = inner.setdefault(group, {})
            try:
                inner[field] = value_of(column, text)
            except CellError as error:
                report(error)
                inner[field] = None
    try:
        _split_gpus(cells, task, cluster.gpus)
    except CellError as error:
        if task["resources"]["gpus"] is not None:  # otherwise the error was already reported above
            report(error)
    return task


def value_of(column: str, text: str) -> Any:
    """Convert a cell to the value of the corresponding workflow file field."""
    if column in _INTEGER_LIMITS:
        return parse_int(column, text, _INTEGER_LIMITS[column])
    if column in ("gpus", "gpus_per_replica"):
        return _gpus(column, text)
    if column == "checkpoint":
        if text.lower() not in _FLAGS:
            raise CellError(column, f"expected true or false, got `{text[:40]}`")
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
    """Parse a whole number of GPUs, or a fraction of one GPU such as 0.25."""
    text = text.strip()
    return float(text) if _FRACTION.fullmatch(text) and float(text) else parse_int(column, text, 1_000_000)


def _split_gpus(cells: Row, task: dict[str, Any], largest: int) -> None:
    """Split a job's total GPUs evenly among replicas, and store the resulting request in `task`.

    Unless the trace row specifies the split, each replica gets at most `largest` GPUs, the size of the largest node.
    """
    gpus = _gpus("gpus", cells["gpus"]) if cells.get("gpus", "").strip() else None
    per_replica_text = cells.get("gpus_per_replica", "").strip()
    replicas = task.get("gang", {}).get("replicas")
    if gpus is None or (per_replica_text and replicas is None and gpus == 0):
        return
    if per_replica_text:
        per_replica = _gpus("gpus_per_replica", per_replica_text)
        replicas = replicas or max(1, int(gpus // (per_replica or 1)))
        if abs(per_replica * replicas - gpus) > 1e-6:
            raise CellError(
                "gpus", f"the total of {gpus} GPUs does not match {replicas} replicas with {per_replica} GPUs each"
            )
    elif replicas:
        per_replica = gpus / replicas
        if gpus >= 1 and gpus % replicas:
            raise CellError("gpus", f"{gpus} GPUs cannot be split into {replicas} equal replicas")
    else:
        per_replica = gpus_per_replica(gpus, largest)
        replicas = round(gpus / per_replica) if per_replica else 1
    task.setdefault("resources", {})["gpus"] = (
        int(per_replica) if per_replica >= 1 or not per_replica else round(per_replica, 3)
    )
    if replicas > 1 or "gang" in task:
        task.setdefault("gang", {})["replicas"] = replicas
