"""ffd's container image for the tests. `./dev test-full` names the compiled image in $FFD_IMAGE."""

import fcntl
import os
import subprocess
from functools import cache
from pathlib import Path

from ffd import __version__
from support.kubernetes.control_plane import CACHE, NotInstalled
from support.timeouts import timeout_paused

IMAGE = f"docker.io/library/ffd:{__version__}"
REPOSITORY = Path(__file__).resolve().parents[3]
BUILD_S = 1_800  # well above the build's limit for a download, so that a stalled one skips the test


@cache
def archive() -> Path:
    """Return an OCI archive of IMAGE: $FFD_IMAGE, or else a build of the current sources without the compiled core.

    Raise NotInstalled if its packages are unavailable.
    """
    if path := os.environ.get("FFD_IMAGE"):
        return Path(path).absolute()
    output = REPOSITORY / "build/ffd-test-image.tar"
    command = [REPOSITORY / "dev", "image", "--plain", "--output", output]
    CACHE.mkdir(parents=True, exist_ok=True)
    with timeout_paused(), open(CACHE / "image.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        result = subprocess.run(command, capture_output=True, text=True, timeout=BUILD_S)
    if result.returncode == os.EX_UNAVAILABLE:
        raise NotInstalled(f"cannot build the image: {result.stderr[-500:]}")
    assert result.returncode == 0, result.stderr
    return output
