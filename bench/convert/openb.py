"""Copy the openb node and pod lists, and extract the results that "Beware of Fragmentation" (ATC '23) published."""

from pathlib import Path

from bench.convert.files import csv_rows, csv_text, reading
from bench.data import OPENB_TRACES

LISTS = "data/csv"
RESULTS = "experiments/analysis/expected_results/analysis_allo_discrete.csv"
NODE_COLUMNS = ("sn", "cpu_milli", "memory_mib", "gpu", "model")
POD_COLUMNS = ("cpu_milli", "memory_mib", "num_gpu", "gpu_milli")
TEXT_COLUMNS = ("sn", "model")
RUN_COLUMNS = ("workload", "sc_policy", "tune", "seed", "total_gpus")  # The results' other columns are loads.


def convert(clone: Path) -> dict[str, str]:
    lists: dict[str, tuple[str, ...]] = {"openb_node_list_gpu_node.csv": NODE_COLUMNS}
    for trace in OPENB_TRACES:
        lists[f"openb_pod_list_{trace}.csv"] = POD_COLUMNS
    files = {}
    for name, columns in lists.items():
        with reading(clone / LISTS / name) as text:
            _check_list(text, columns)
            files[f"gpu/{name}.gz"] = text
    with reading(clone / RESULTS) as text:
        files["gpu/openb_published.csv.gz"] = _published(text)
    return files


def _check_list(text: str, columns: tuple[str, ...]) -> None:
    for row in csv_rows(text, columns):
        for column in columns:
            if column not in TEXT_COLUMNS and not row[column].isdecimal():
                raise ValueError(f"{column} must be a whole number, not {row[column]!r}")


def _published(text: str) -> str:
    """Turn the source's column for each load, from `0` to `130` percent, into a row for each load."""
    results = []
    for row in csv_rows(text, (*RUN_COLUMNS, "130")):
        trace = row["workload"].removeprefix("openb_pod_list_")
        if trace not in OPENB_TRACES:
            continue
        policy = row["sc_policy"].rpartition("-")[2]  # e.g. `06-FGD`
        for load in row.keys() - RUN_COLUMNS:
            results.append((trace, policy, int(row["seed"]), int(load), float(row[load])))
    return csv_text(("trace", "policy", "seed", "load_pct", "alloc_pct"), sorted(results))
