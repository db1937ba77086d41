"""Install conda-forge's Python and a C compiler whose output runs on old Linux distributions."""

import platform
import shutil
import sys
from pathlib import Path

from tools.steps import Unavailable, cached, download

PYTHON = "3.14"
GCC = "16"
GLIBC = "2.28"  # The oldest supported glibc. The build fails if any file needs a newer one.
CONDA_PLATFORM = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}


def build_toolchain() -> Path:
    """Return the toolchain's directory."""
    if sys.platform != "linux" or platform.machine() not in CONDA_PLATFORM:
        raise Unavailable(f"this build works only on Linux, for {' or '.join(CONDA_PLATFORM)}")
    return cached("toolchain", [PYTHON, GCC, GLIBC, platform.machine()], install_toolchain)


def install_toolchain(directory: Path) -> None:
    """Install a compiler that links against GLIBC, whichever glibc this machine has."""
    conda = CONDA_PLATFORM[platform.machine()]
    conda_install(directory / "env", f"python={PYTHON}", f"gcc_impl_{conda}={GCC}", f"sysroot_{conda}={GLIBC}")
    for specs in directory.glob("env/lib/gcc/*/*/specs"):  # See `check_binaries` in build.py.
        specs.write_text(specs.read_text().replace(f"-rpath {directory}/env/lib", ""))


def conda_install(prefix: Path, *arguments: str) -> None:
    if not shutil.which("micromamba"):
        raise Unavailable("micromamba is needed to download Python and a compiler; see https://mamba.readthedocs.io")
    channel = ["--override-channels", "--channel", "conda-forge"]
    download("micromamba", "create", "--yes", "--quiet", *channel, "--prefix", prefix, *arguments)


def tool(toolchain: Path, name: str) -> str:
    return str(toolchain / f"env/bin/{platform.machine()}-conda-linux-gnu-{name}")
