"""The import shim that `import ffd` loads in a pod. It is mounted as /ffd/sdk/ffd.py, next to sdk.zip.

PYTHONPATH takes precedence over installed packages, but an ffd installed in the image is preferred because it may
include the CLI. This module therefore removes its own directory from `sys.path` and replaces itself with the installed
package, or with the SDK in sdk.zip if ffd is not installed.
"""

import importlib.util
import os
import sys

if __name__ == "ffd":
    if sys.version_info < (3, 9):  # noqa: UP036 (the image may have any Python version)
        raise ImportError("ffd needs Python 3.9 or newer, but this is " + sys.version.split()[0])
    _here = os.path.dirname(os.path.abspath(__file__))
    sys.path[:] = [entry for entry in sys.path if os.path.abspath(entry) != _here]
    del sys.modules["ffd"]
    _installed = importlib.util.find_spec("ffd")
    if _installed is None or _installed.origin is None:  # Ignore namespace packages, such as the /ffd directory.
        sys.path.append(os.path.join(_here, "sdk.zip"))
    _package = importlib.import_module("ffd")

    def __getattr__(name: str) -> object:
        """Forward attribute access to the real package, for threads that imported this shim before it was replaced."""
        return getattr(_package, name)
