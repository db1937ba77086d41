"""The public workload traces that some benchmarks need, and where to get them.

The traces are not in the repository, because some of their licenses do not allow it. FFD_BENCH_DATA names the directory
that contains them. docs/reference/benchmark-data.md describes the file formats.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

DATA = Path(os.environ.get("FFD_BENCH_DATA", Path(__file__).resolve().parents[1] / "build" / "traces"))


class Dataset(NamedTuple):
    """A trace: its address, and the paths of its files in the data directory."""

    source: str
    files: tuple[str, ...]

    def explain_missing(self) -> str:
        """Return a message that says how to get the missing files, or "" if all of them exist."""
        missing = [name for name in self.files if not (DATA / name).exists()]
        if not missing:
            return ""
        return (
            f"skipped: {DATA} lacks {', '.join(missing)}\n"
            f"  Download the data from {self.source}\n"
            "  Convert it as described in docs/reference/benchmark-data.md, and set FFD_BENCH_DATA to its directory."
        )


OPENB_TRACES = ("default", "cpu100", "gpushare60", "gpuspec20", "multigpu30")
OPENB = Dataset(
    "https://github.com/hkust-adsl/kubernetes-scheduler-simulator",
    (
        "gpu/openb_node_list_gpu_node.csv.gz",
        "gpu/openb_published.csv.gz",
        *(f"gpu/openb_pod_list_{trace}.csv.gz" for trace in OPENB_TRACES),
    ),
)
PHILLY = Dataset(
    "https://github.com/msr-fiddle/philly-traces", ("gang/philly_2017_10.csv.gz", "gang/philly_2017_10_reference.json")
)
KUEUE = Dataset("https://github.com/kubernetes-sigs/kueue (test/performance/scheduler)", ("gang/kueue_perf.json",))
WFINSTANCES = Dataset("https://github.com/wfcommons/WfInstances", ("dag/wfinstances.jsonl.gz",))
WFINSTANCES_WITH_BOUNDS = Dataset(WFINSTANCES.source, (*WFINSTANCES.files, "dag/wfinstances_reference.json"))
