"""The public workload traces that some benchmarks need, and where to get them.

The traces are not in the repository, because some of their licenses do not allow it. `bench.convert` writes them to the
directory that FFD_BENCH_DATA names. docs/reference/benchmark-data.md credits their authors.
"""

import os
from pathlib import Path
from typing import NamedTuple

DATA = Path(os.environ.get("FFD_BENCH_DATA", Path(__file__).resolve().parents[1] / "build" / "traces"))


class Dataset(NamedTuple):
    """A public trace.

    Attributes:
        source: The URL of its git repository.
        revision: The commit that the documented results use.
        files: The paths of the converted files in the data directory.
    """

    source: str
    revision: str
    files: tuple[str, ...]

    def explain_missing(self) -> str:
        """Return a message that says how to get the missing files, or "" if all of them exist."""
        missing = [name for name in self.files if not (DATA / name).exists()]
        if not missing:
            return ""
        return (
            f"skipped: {DATA} lacks {', '.join(missing)}\n"
            f"  Run `.venv/bin/python -m bench.convert`, which makes the data from a clone of {self.source}"
        )


OPENB_TRACES = ("default", "cpu100", "gpushare60", "gpuspec20", "multigpu30")
OPENB = Dataset(
    "https://github.com/hkust-adsl/kubernetes-scheduler-simulator",
    "8f3d6417353c5083c6d56617f255fadd8dc306bc",
    (
        "gpu/openb_node_list_gpu_node.csv.gz",
        "gpu/openb_published.csv.gz",
        *(f"gpu/openb_pod_list_{trace}.csv.gz" for trace in OPENB_TRACES),
    ),
)
PHILLY = Dataset(
    "https://github.com/siasosp23/artifacts",
    "aaf7a0de7b6cb5eab06ea020467ede5d2fd18e70",
    ("gang/philly_2017_10.csv.gz", "gang/philly_2017_10_reference.json"),
)
KUEUE = Dataset(
    "https://github.com/kubernetes-sigs/kueue",
    "ff69552e79ad21652c36caa97038382e55625cf7",
    ("gang/kueue_perf.json",),
)
WFINSTANCES = Dataset(
    "https://github.com/wfcommons/WfInstances",
    "f085867f2f9d0b266835295605a6db2c434fe69b",
    ("dag/wfinstances.jsonl.gz", "dag/wfinstances_reference.json"),
)
