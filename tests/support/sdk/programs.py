"""Run a program that uses the SDK."""

import json
import subprocess
import sys
import textwrap
from pathlib import Path

from support.sdk.sdk_fakes import TIMEOUT_S, Task

ROOT = Path(__file__).parents[3]
NO_GRPC = "import sys; sys.modules['grpclib'] = None\n"
# The fake daemon has a Unix socket, for which the SDK would not choose gRPC.
AS_ON_TCP = (
    "import ffd.sdk.task_api.link as _link; _link.kind_of_wire = lambda address, choose=_link.kind_of_wire: choose()\n"
)


def program(code: str, task: Task | None) -> str:
    """Return the program source, with a first line that selects the task's transport."""
    if task is None:
        return textwrap.dedent(code)
    return {"json": NO_GRPC, "grpc": AS_ON_TCP}[task.wire] + textwrap.dedent(code)


def python(code: str, task: Task | None = None, **env: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-W", "error", "-c", program(code, task)],
        env={"PYTHONPATH": str(ROOT), **(task.env if task else {}), **env},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )


def run_json(code: str, task: Task | None = None, **env: str) -> object:
    """Run the code and parse its stdout as JSON. The process must succeed and write nothing to stderr."""
    result = python(code, task, **env)
    assert (result.returncode, result.stderr) == (0, "")
    return json.loads(result.stdout)
