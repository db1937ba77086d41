"""The files of the standalone SDK, which needs Python 3.9 and no other package.

`ffd sdk --copy` and the local runtime write them to a directory. The Kubernetes runtime mounts them into pods.
"""

from __future__ import annotations

from pathlib import Path

PARTS = ("__init__.py", "aio.py", "contexts.py", "errors.py", "py.typed", "sdk", "subworkflow_files.py", "used.py")
LEFT_OUT = ("__pycache__", "transport.py")  # gRPC needs packages and generated code: a copy speaks JSON


def sdk_files() -> dict[str, bytes]:
    """Contents by path within the package `ffd`, always in the same order."""
    home = Path(__file__).parent
    paths = [path for name in PARTS for path in sorted((home / name).glob("*.py")) or [home / name]]
    return {str(path.relative_to(home)): path.read_bytes() for path in paths if path.name not in LEFT_OUT}
