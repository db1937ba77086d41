"""A cached installation of scikit-learn and a notebook kernel. A test that uses it needs the `server` marker."""

import sys
from importlib.metadata import version
from pathlib import Path

import uv

from support.servers.lifecycle import installed, run

PACKAGES = ("scikit-learn==1.*", "ipykernel")


def packages() -> Path:
    """Return a directory for the PYTHONPATH of this Python. Skip the test if it cannot be installed."""
    numpy = version("numpy")  # The directory's NumPy replaces the one that ffd uses.

    def install(path: Path) -> None:
        options = ("--python", sys.executable, "--target", path, "--compile-bytecode")
        run(uv.find_uv_bin(), "pip", "install", *options, *PACKAGES, f"numpy=={numpy}")

    return installed(f"scikit-learn-numpy-{numpy}-{sys.implementation.cache_tag}", "sklearn/__init__.py", install)
