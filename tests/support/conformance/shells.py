"""The shells that ffd's scripts must work with."""

import shutil
from pathlib import Path

from support.servers.lifecycle import from_conda_forge, installed

SHELLS = [path for path in map(shutil.which, ("dash", "bash", "busybox")) if path]


def old_bash() -> Path:
    return installed("bash4", "bin/bash", lambda path: from_conda_forge(path, "bash=4.4")) / "bin/bash"
