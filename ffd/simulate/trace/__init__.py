"""Read tabular job traces, with one job per row: ffd's own CSV format, Slurm `sacct` output, SWF and Alibaba.

* `trace_format` defines how a format is described.
* `native`, `sacct`, `swf` and `alibaba` each describe the columns of one format.
* `table` splits a file into rows and cells, and `cells` parses the values.
* `reader` turns the rows into a workload.

To add a format, write a module for it and register it in `formats`. `ffd.simulate.jsonl` reads JSON Lines traces.
"""

from ffd.simulate.trace.cells import LONGEST_S
from ffd.simulate.trace.formats import TRACE_FORMATS, format_of_header
from ffd.simulate.trace.native import NAME
from ffd.simulate.trace.reader import DEFAULT_PROJECT, MAX_ROWS, read_table
from ffd.simulate.trace.trace_format import Cluster

__all__ = [
    "DEFAULT_PROJECT",
    "LONGEST_S",
    "MAX_ROWS",
    "NAME",
    "TRACE_FORMATS",
    "Cluster",
    "format_of_header",
    "read_table",
]
