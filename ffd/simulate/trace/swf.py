"""The Standard Workload Format (SWF) of the Parallel Workloads Archive.

Each line has 18 numbers, with -1 for unknown values. Lines that start with `;` are comments.

    ; Version: 2.2
      1   0  10  7200  16 -1 -1  16 14400 -1  1  7  3  5  1 -1 -1 -1

SWF measures jobs in processors. Each processor is simulated as a GPU, or as a CPU if the cluster has no GPUs.
"""

from ffd.simulate.trace.cells import parse_int, seconds_ms
from ffd.simulate.trace.trace_format import Cluster, Row, SkipRow, TraceFormat, limit_of

COLUMNS = {
    "job": "",
    "submit": "submit_s",
    "wait": "",
    "run_time": "duration_s",
    "processors": "gpus_per_replica",  # allocated processors
    "cpu_time": "",
    "used_memory": "",
    "requested_processors": "gpus_per_replica",  # used if the allocation is unknown
    "requested_time": "timeout",
    "requested_memory": "",
    "status": "exit_code",  # 1 completed, 0 failed, 5 cancelled; 2 to 4 are partial runs of a job listed separately
    "user": "name",
    "group": "project",
    "application": "name",
    "queue": "",
    "partition": "",
    "preceding_job": "",
    "think_time": "",
}
UNKNOWN = "-1"
PARTS = ("2", "3", "4")


def cells(row: Row, cluster: Cluster) -> Row:
    """Convert a row to the columns of ffd's own trace format, which are the values of `COLUMNS`."""
    known = {name: cell for name, cell in row.items() if cell != UNKNOWN}
    if known.get("status") in PARTS:
        raise SkipRow("partial job runs")
    duration_s = seconds_ms("run_time", known.get("run_time", "0")) / 1_000
    column = "processors" if known.get("processors", "0") != "0" else "requested_processors"
    processors = parse_int(column, known.get(column, "0"), 999_999_999)
    if not (duration_s and processors):
        raise SkipRow("jobs that never started")
    names = [f"{field}-{known[field]}" for field in ("user", "application") if field in known]
    return {
        "submit_s": row["submit"],
        "duration_s": str(duration_s),
        "exit_code": "1" if known.get("status") == "0" else "0",
        "project": f"group-{known['group']}" if "group" in known else "",
        "name": " ".join(names),
        "timeout": limit_of(seconds_ms("requested_time", known.get("requested_time", "0")) / 1_000, duration_s),
        **cluster.resource_cells(processors, processors),
    }


SWF = TraceFormat("swf", COLUMNS, marks=frozenset(), needs=(), cells=cells, header=tuple(COLUMNS))
