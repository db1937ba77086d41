"""Print the stored workflow files of a run or a schedule."""

import json
import sys
from typing import Any

from ffd.cli import output
from ffd.cli.source import PYTHON_SOURCE
from ffd.display import document, terminal
from ffd.portable.subworkflow_files import as_text


def print_source(files: Any, form: str, name: str) -> None:
    """Print the workflow file byte for byte, and then each sub-workflow file under a line with its path.

    A terminal gets the graph of a Python workflow as YAML, because the stored JSON is mostly blank lines.

    Args:
        files: A struct with the fields `source` and `documents` of a `Submission`.
        form: The output format selected by `-o`. Formats other than `text` have the files as strings.
        name: The text to print with `-o name`.
    """
    if form != "text":
        fields = output.plain(files)
        fields["source"] = as_text(files.source)
        fields["documents"] = {path: as_text(content) for path, content in files.documents.items()}
        output.emit_object(fields, form, lambda: "", name)
        return
    is_python = getattr(files, "is_python", None) or PYTHON_SOURCE.fullmatch(files.filename)
    if is_python and sys.stdout.isatty() and (graph := _graph_as_yaml(files.source)):
        terminal.say("this is the graph that the Python function built; `ffd code get` restores the Python files")
        output.write_file(graph)
        return
    output.write_file(files.source)
    for path, content in sorted(files.documents.items()):
        if content:  # An empty entry marks a symbolic link.
            output.write(f"\n--- # {terminal.cell(path)}\n")
            output.write_file(content)


def _graph_as_yaml(source: bytes) -> bytes:
    """Convert a stored graph to YAML. Return nothing if it is not JSON, because a client can send any file name."""
    try:
        return document.to_yaml(json.loads(source)).encode()
    except ValueError:
        return b""
