"""A cached installation of PyTorch for CPUs, without ffd. A test that uses it needs the `server` marker."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from support.servers.lifecycle import from_conda_forge, installed, run

# conda-forge's build with OpenBLAS is a download of 200 MB. PyPI's build needs several GB of CUDA libraries.
PYTHON = "3.12"  # For newer Pythons, only an older PyTorch is available.
SITE_PACKAGES = f"lib/python{PYTHON}/site-packages"
PACKAGES = (f"python={PYTHON}", "pytorch=2.*=cpu_generic*", "numpy")
# The command line of Lightning 2.6 calls a method that jsonargparse 5 has removed.
TRAINERS = ("transformers==5.27.*", "accelerate", "lightning==2.6.*", "jsonargparse[signatures]<5", "tensorboardX")
EXTRAS = {
    "trainers": TRAINERS,
    "accelerate": ("accelerate==1.*", "datasets==5.*"),
    "hydra": ("hydra-core==1.*",),
    "tools": (
        "hydra-core==1.*",
        "ipykernel",
        "joblib",
        "nbconvert",
        "numba",
        "setuptools",
        "pytest",
        "ruff",
        "tensorboard",
        "uv",
    ),
    "torchdata": ("torchdata==0.11.*",),
    "deepspeed": ("deepspeed",),
    "trl": ("trl==1.21.*", "transformers[serving]==5.27.*", "tensorboardX"),
}
LOOPBACK = {"GLOO_SOCKET_IFNAME": "lo", "OMP_NUM_THREADS": "1"}


def programs() -> Path:
    """Return the directory with `python` and `torchrun`. Skip the test if they cannot be installed."""
    return installed("pytorch", SITE_PACKAGES, lambda path: from_conda_forge(path, "--no-pyc", *PACKAGES)) / "bin"


def programs_with(packages: str) -> Path:
    """Return a directory like that of `programs`, whose Python also has a group of `EXTRAS`."""
    base = programs()

    def install(path: Path) -> None:
        run(base / "python", "-m", "venv", "--system-site-packages", "--without-pip", path)
        run(path / "bin/python", "-m", "pip", "install", "--no-compile", *EXTRAS[packages])
        torchrun = path / "bin/torchrun"
        torchrun.write_text('#!/bin/sh\nexec "${0%/*}/python" -m torch.distributed.run "$@"\n')
        torchrun.chmod(0o755)

    return installed(packages, SITE_PACKAGES, install) / "bin"


def share(sources: list[Path], shared: Path) -> list[str]:
    """Link or copy installations into a cluster's shared directory, and return their names."""
    for source in sources:
        if source.stat().st_dev == shared.stat().st_dev:
            subprocess.run(["cp", "--archive", "--link", source, shared], check=True)
        else:
            shutil.copytree(source, shared / source.name, symlinks=True)
    return [source.name for source in sources]


@pytest.fixture
def pytorch_env() -> dict[str, str]:
    """Provide the variables for a task that runs PyTorch with gloo on the loopback interface."""
    return {"PATH": f"{programs()}:{os.defpath}", **LOOPBACK}


def trainer_env(packages: str = "trainers") -> dict[str, str]:
    """Return the variables for a task that uses a group of `EXTRAS` without a network."""
    return {"PATH": f"{programs_with(packages)}:{os.defpath}", "HF_HUB_OFFLINE": "1", **LOOPBACK}
