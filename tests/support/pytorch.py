"""A cached installation of PyTorch for CPUs, without ffd. A test that uses it needs the `server` marker."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from support.servers.lifecycle import from_conda_forge, installed

# conda-forge's build with OpenBLAS is a download of 200 MB. PyPI's build needs several GB of CUDA libraries.
PACKAGES = ("python=3.11", "pytorch=2.*=cpu_generic*", "numpy")


def programs() -> Path:
    """Return the directory with `python` and `torchrun`. Skip the test if they cannot be installed."""
    return installed("pytorch", "bin/torchrun", lambda path: from_conda_forge(path, "--no-pyc", *PACKAGES)) / "bin"


@pytest.fixture
def pytorch_env() -> dict[str, str]:
    """Provide the variables for a task that runs PyTorch with gloo on the loopback interface."""
    return {"PATH": f"{programs()}:{os.defpath}", "GLOO_SOCKET_IFNAME": "lo", "OMP_NUM_THREADS": "1"}
