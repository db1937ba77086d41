"""Alibaba's 2023 GPU trace, e.g. `openb_pod_list_default.csv`. Each row is a pod, and many pods use fractional GPUs.

name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos,pod_phase,creation_time,deletion_time,scheduled_time
openb-pod-0022,4000,15258,1,220,,BE,Running,9679175,9973826,9679175
"""

from ffd.simulate.trace.cells import parse_int, timestamp_ms
from ffd.simulate.trace.trace_format import Cluster, Row, SkipRow, TraceFormat

COLUMNS = {
    "name": "name",
    "cpu_milli": "cpus",
    "num_gpu": "gpus_per_replica",
    "gpu_milli": "gpus_per_replica",  # thousandths of each GPU: 220 means 0.22
    "gpu_spec": "gpu_type",  # GPU models, separated by |
    "pod_phase": "exit_code",
    "creation_time": "submit_s",
    "scheduled_time": "duration_s",  # the pod ran from this time until its deletion; empty if it never ran
    "deletion_time": "duration_s",
}


def cells(row: Row, cluster: Cluster) -> Row:
    """Convert a row to the columns of ffd's own trace format, which are the values of `COLUMNS`."""
    if not row["scheduled_time"]:
        raise SkipRow("jobs that never started")
    ran_ms = timestamp_ms("deletion_time", row["deletion_time"]) - timestamp_ms("scheduled_time", row["scheduled_time"])
    gpus = (
        parse_int("num_gpu", row["num_gpu"], 1_000)
        * parse_int("gpu_milli", row.get("gpu_milli") or "1000", 1_000)
        / 1_000
    )
    return {
        "submit_s": row["creation_time"],
        "duration_s": str(max(0, ran_ms) / 1_000),
        "exit_code": "1" if row.get("pod_phase") == "Failed" else "0",
        "name": row.get("name", ""),
        "gpu_type": cluster.models(row.get("gpu_spec", "").split("|")) if gpus else "",
        **cluster.resource_cells(gpus, parse_int("cpu_milli", row.get("cpu_milli") or "0", 999_999_999) / 1_000),
    }


ALIBABA = TraceFormat(
    "alibaba",
    COLUMNS,
    marks=frozenset({"creation_time", "num_gpu"}),
    needs=(("creation_time",), ("scheduled_time",), ("deletion_time",), ("num_gpu",)),
    cells=cells,
)
