"""What `import ffd` finds first in a pod: this file, mounted as /ffd/sdk/ffd.py beside sdk.zip.

PYTHONPATH comes before installed packages, but an ffd that the image has installed must win: it may have the command
line, too. So this module takes its folder off the path, and replaces itself with that ffd, or else with the archive's.
"""

import importlib.util
import os
import sys

if __name__ == "ffd":
    if sys.version_info < (3, 9):  # noqa: UP036 (an image may have any)
        raise ImportError("ffd needs Python 3.9 or newer, but this is " + sys.version.split()[0])
    _here = os.path.dirname(os.path.abspath(__file__))
    sys.path[:] = [entry for entry in sys.path if os.path.abspath(entry) != _here]
    del sys.modules["ffd"]
    _installed = importlib.util.find_spec("ffd")
    if _installed is None or _installed.origin is None:  # a bare directory is no package, such as /ffd itself
        sys.path.append(os.path.join(_here, "sdk.zip"))
    _package = importlib.import_module("ffd")

    def __getattr__(name: str) -> object:
        """For threads that got this module while it was being replaced."""
        return getattr(_package, name)
