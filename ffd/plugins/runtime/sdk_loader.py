"""The import shim that `import ffd` loads from a task's PYTHONPATH. Runtimes provide a copy of this file as ffd.py:

    in a pod:                /ffd/sdk/ffd.py, with the SDK in /ffd/sdk/sdk.zip
    locally and on Slurm:    COPY/loader/ffd.py, with the SDK in COPY/ffd

PYTHONPATH takes precedence over installed packages, but an installed ffd is preferred because it may include the CLI.
This module therefore removes its own directory from `sys.path` and replaces itself with the installed package, or with
the SDK if ffd is not installed. `python -m ffd` also finds this module first, and is forwarded in the same way.
"""

import importlib.util
import os
import sys

if __name__ in ("ffd", "__main__"):
    if sys.version_info < (3, 9):  # noqa: UP036 (the image may have any Python version)
        raise ImportError("ffd needs Python 3.9 or newer, but this is " + sys.version.split()[0])
    _here = os.path.dirname(os.path.abspath(__file__))
    sys.path[:] = [entry for entry in sys.path if os.path.abspath(entry) != _here]
    sys.modules.pop("ffd", None)
    _installed = importlib.util.find_spec("ffd")
    if _installed is None or _installed.origin is None:  # Ignore namespace packages, such as the /ffd directory.
        _archive = os.path.join(_here, "sdk.zip")
        sys.path.append(_archive if os.path.exists(_archive) else os.path.dirname(_here))
    _package = importlib.import_module("ffd")

    if __name__ == "__main__":
        import runpy

        if importlib.util.find_spec("ffd.__main__") is None:
            sys.exit("error: this Python cannot run `python -m ffd`\nhint: run `ffd`, or see `ffd docs install`")
        runpy.run_module("ffd", run_name="__main__", alter_sys=True)

    def __getattr__(name: str) -> object:
        """Forward attribute access to the real package, for threads that imported this shim before it was replaced."""
        return getattr(_package, name)
