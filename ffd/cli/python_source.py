"""Build the document of a workflow that is written in Python, such as `flow.py:sweep`.

The user's file runs in a separate process, with the Python of the active virtual environment if there is one. It can
therefore import packages that ffd's own environment lacks.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from ffd.errors import Refusal
from ffd.sdk_files import sdk_files

# The copy of the SDK replaces the current directory on the import path.
START = "import runpy, sys; sys.path[0] = sys.argv.pop(1); runpy.run_module('ffd.sdk.authoring_main', None, '__main__')"


def build_document(path: str, name: str) -> bytes:
    """Return the JSON document of the workflow `name` in the file `path`. The build prints its own errors."""
    environment = os.environ.get("VIRTUAL_ENV") or os.environ.get("CONDA_PREFIX")
    python = Path(environment or "", "bin", "python")
    with tempfile.TemporaryDirectory(prefix="ffd-") as scratch:
        for relative, content in sdk_files().items():
            target = Path(scratch, "ffd", relative)
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(content)
        output = Path(scratch, "document.json")
        command = [
            str(python) if environment and python.exists() else sys.executable,
            "-c",
            START,
            scratch,
            path,
            name,
            str(output),
        ]
        built = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=2, check=False)
        if built.returncode or not output.exists():
            raise Refusal(f"cannot build the workflow in {path}")
        return output.read_bytes()
