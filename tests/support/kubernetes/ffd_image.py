"""Build ffd's container image for the tests, as `./dev image --plain` does."""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

from ffd import __version__
from support.kubernetes.control_plane import CACHE, INSTALL_S, NotInstalled

IMAGE = f"docker.io/library/ffd:{__version__}"
REPOSITORY = Path(__file__).resolve().parents[3]


@cache
def archive() -> Path:
    """Return an OCI archive of IMAGE with the current sources. Raise NotInstalled if its packages are unavailable."""
    output = REPOSITORY / "build/ffd-test-image.tar"
    env = os.environ | {"FFD_BUILD_CACHE": str(CACHE / "image")}
    command = [sys.executable, "-m", "tools.image.build", "--plain", "--output", output]
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "image.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        result = subprocess.run(command, cwd=REPOSITORY, env=env, capture_output=True, text=True, timeout=INSTALL_S)
    if result.returncode and any(word in result.stderr.splitlines()[-1] for word in ("micromamba", "apt-", "Debian")):
        raise NotInstalled(f"cannot build the image: {result.stderr[-500:]}")
    assert result.returncode == 0, result.stderr
    return output


if __name__ == "__main__":
    print(archive())
