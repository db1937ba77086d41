"""Traces that are tables: one job a row. Our own columns, and the job records of other schedulers as they write them.

Read: `form` (what a form of table says of itself) -> `ours`, `sacct`, `swf`, `alibaba` (each a table: column ->
meaning) -> `table` (rows, whoever saved them) -> `reader` (rows -> jobs). A new form is one more module, and its name
in `forms`.

Called by `scenario`. Traces as JSON lines are in `ffd.simulate.jsonl`.
"""

from ffd.simulate.trace.cells import LONGEST_S
from ffd.simulate.trace.formats import FORMS, form_of
from ffd.simulate.trace.native import NAME
from ffd.simulate.trace.reader import DEFAULT_PROJECT, ROWS_COUNT, read_csv, read_table
from ffd.simulate.trace.trace_format import Cluster

__all__ = [
    "DEFAULT_PROJECT",
    "FORMS",
    "LONGEST_S",
    "NAME",
    "ROWS_COUNT",
    "Cluster",
    "form_of",
    "read_csv",
    "read_table",
]
