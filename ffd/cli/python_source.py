"""Build the document of a workflow that is written in Python, such as `flow.py:sweep`.

The user's file runs in a separate process, with the Python of the active virtual environment if there is one. It can
therefore import packages that ffd's own environment lacks.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from ffd.cli.cached_sdk import importable_sdk
from ffd.errors import Refusal
from ffd.host.installation import has_own_environment

# The copy of the SDK replaces the current directory on the import path.
START = (
    "import runpy, sys; sys.path[0] = sys.argv.pop(1); runpy.run_module('ffd.sdk._authoring.main', None, '__main__')"
)
SUPPORTS_SDK = "import sys; sys.exit(sys.version_info < (3, 9))"


def build_document(path: str, name: str, code_dir: str = "") -> bytes:
    """Return the JSON document of the workflow `name` in the file `path`. The build prints its own errors."""
    with tempfile.TemporaryDirectory(prefix="ffd-") as scratch:
        sdk_dir = importable_sdk(scratch, code_dir or os.path.dirname(path))
        output = Path(scratch, "document.json")
        command = [_choose_python(), "-c", START, sdk_dir, path, name, str(output), code_dir]
        built = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=2, check=False)
        if built.returncode or not output.exists():
            raise Refusal(f"cannot build the workflow in {path}")
        return output.read_bytes()


def _choose_python() -> str:
    """Return the interpreter that is most likely to have the packages that the user's file imports."""
    environment = os.environ.get("VIRTUAL_ENV") or os.environ.get("CONDA_PREFIX")
    if environment and os.path.exists(f"{environment}/bin/python"):
        return f"{environment}/bin/python"
    if has_own_environment() and (python := shutil.which("python3")):
        check = subprocess.run([python, "-S", "-c", SUPPORTS_SDK], stdin=subprocess.DEVNULL, capture_output=True)
        if check.returncode == 0:
            return python
    return sys.executable
