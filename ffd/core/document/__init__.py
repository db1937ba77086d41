"""The workflow document: from what users write to a `Spec`, with every fault at once, each at its place.

- `compile_document(mapping)` -> `Compiled(spec, faults, warnings)`: the one validator, for files, CLI, gRPC, HTTP,
  Python.
- `render(fault, source_lines, filename)`: how a fault looks on a terminal.
- `resolve_params(spec, given)`: the values of one submit, checked against the declarations.
- `json_schema()`: the schema that editors read. `render_graph(spec)`, `summary(spec)`: what `ffd graph` and `explain`
  show.

Reading text (YAML, JSON) is not done here: see `ffd/source`. Nothing here does I/O.
"""

from ffd.core.document.cache import files_named, makes_files, tasks_with_files
from ffd.core.document.compile import compile_document, compile_raw, refuse_count
from ffd.core.document.diagnostics import Compiled, Fault, Locate, Nowhere, Path, clean, render, show_path
from ffd.core.document.graph import render_graph
from ffd.core.document.limits import DocumentLimits
from ffd.core.document.params import Given, resolve_params
from ffd.core.document.raw import RawDocument
from ffd.core.document.schema import json_schema
from ffd.core.document.submit_time_fields import is_settled
from ffd.core.document.subworkflow import Library, Place
from ffd.core.document.summary import Summary, summary

__all__ = [
    "Compiled",
    "DocumentLimits",
    "Fault",
    "Given",
    "Library",
    "Locate",
    "Nowhere",
    "Path",
    "Place",
    "RawDocument",
    "Summary",
    "clean",
    "compile_document",
    "compile_raw",
    "files_named",
    "is_settled",
    "json_schema",
    "makes_files",
    "refuse_count",
    "render",
    "render_graph",
    "resolve_params",
    "show_path",
    "summary",
    "tasks_with_files",
]
