"""Validate a parsed workflow file and compile it to a `Spec`, reporting all errors with their positions.

- `compile_document` is the validator that the CLI, the gRPC and HTTP APIs and the Python SDK share.
- `render` formats a validation error for the terminal.
- `resolve_params` checks the parameter values of a submission against their declarations.
- `json_schema` returns the JSON Schema for editors.
- `render_graph` and `summary` produce the output of `ffd graph` and `ffd explain`.

Start with `raw`, the file's syntax, and `compile`, which runs the passes. `tasks` then leads to each field's module.

This package does no I/O. `source` has the YAML and JSON parsers. The core never imports the compiler, so a rule that
it also needs at run time belongs in `core.spec_rules`.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from ffd.compiler.cache import cache_file_paths
from ffd.compiler.diagnostics import Compiled, Fault, Locate, Nowhere, Path, render, show_path
from ffd.compiler.params import Given
from ffd.compiler.raw import RawDocument
from ffd.compiler.submit_time_fields import has_no_submit_time_expressions
from ffd.compiler.subworkflows.library import Library, Place
from ffd.compiler.summary import Summary, summary
from ffd.core.spec_rules.limits import DocumentLimits
from ffd.core.spec_rules.param_values import resolve_params
from ffd.core.text import clean

if TYPE_CHECKING:
    from ffd.compiler.compile import check_task_count, compile_document, compile_raw
    from ffd.compiler.graph import render_graph
    from ffd.compiler.schema import json_schema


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
    "cache_file_paths",
    "check_task_count",
    "clean",
    "compile_document",
    "compile_raw",
    "has_no_submit_time_expressions",
    "json_schema",
    "render",
    "render_graph",
    "resolve_params",
    "show_path",
    "summary",
]

# The module of each name that is imported on first use. Reading a stored workflow needs none of them.
_DEFERRED = {
    "check_task_count": "compile",
    "compile_document": "compile",
    "compile_raw": "compile",
    "json_schema": "schema",
    "render_graph": "graph",
}

if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        if name not in _DEFERRED:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_DEFERRED[name]}"), name)
