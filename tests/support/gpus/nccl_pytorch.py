"""Install PyTorch's CUDA wheels over `nccl_stand_in.c`, so that their real NCCL backend runs without a GPU.

The watchdog, the log lines and the dumps are then PyTorch's own. A version takes up to 2 GB, and needs Linux, a C
compiler and binutils. A test that uses it needs the `server` marker.
"""

import hashlib
import re
import subprocess
import sys
import time
from pathlib import Path

from support.servers.lifecycle import installed, run

VERSIONS = {"2.8": "torch==2.8.*", "2.10": "torch==2.10.*", "2.13": "torch==2.13.*", "newest": "torch"}
DEPENDENCIES = ("filelock", "fsspec", "jinja2", "networkx", "sympy", "typing-extensions")
SOURCE = Path(__file__).with_name("nccl_stand_in.c")
DRIVER_LIBRARIES = ("libcuda.so.1", "libnvidia-ml.so.1")  # which PyTorch opens while it runs
NVIDIA_LIBRARY = re.compile(r"NEEDED.*\[(lib(?:cu|nv|nccl).*)\]")
NVIDIA_SYMBOL = re.compile(r" U ((?:_*cu|nv|nccl|_Z\d+(?:nccl|nvshmem))\w+)(?:@(?!GLIBC)(\S+))?$", re.MULTILINE)


def environment(version: str) -> dict[str, str]:
    """Return the variables with which this Python runs one of `VERSIONS`. Skip the test if it cannot be installed."""
    name = f"pytorch-cuda-{version}-{sys.implementation.cache_tag}"
    stamp = time.strftime("installed-%G-%V") if version == "newest" else "installed"  # The newest is renewed weekly.

    def install(directory: Path) -> None:
        run(sys.executable, "-m", "venv", directory / "installer")
        pip = (directory / "installer/bin/pip", "install", "--no-compile", "--target", directory / "site-packages")
        run(*pip, "--no-deps", VERSIONS[version])
        run(*pip, *DEPENDENCIES)
        (directory / stamp).touch()

    packages = installed(name, stamp, install) / "site-packages"
    library = hashlib.sha256(SOURCE.read_bytes()).hexdigest()[:16] + ".so"
    stand_in = installed(f"{name}/stand-in", library, lambda directory: build_stand_in(packages, directory / library))
    return {
        "PYTHONPATH": str(packages),
        "LD_LIBRARY_PATH": str(stand_in),
        "PYTHONDONTWRITEBYTECODE": "",
        "OMP_NUM_THREADS": "1",
    }


def build_stand_in(packages: Path, library: Path) -> None:
    """Build one library with all that the PyTorch in `packages` needs from NVIDIA, and link their file names to it."""
    directory = library.parent
    directory.mkdir()
    users = sorted(packages.glob("torch/lib/*.so"))
    symbols = dict(NVIDIA_SYMBOL.findall(subprocess.check_output(["nm", "-Du", *users], text=True)))
    looked_up = re.findall(r"\bnvml[A-Z]\w+", (packages / "torch/lib/libc10_cuda.so").read_text("latin-1"), re.ASCII)

    defaults = directory / "defaults.c"
    aliases = [f'int {name}(void) __attribute__((weak, alias("succeed")));' for name in {*symbols, *looked_up}]
    defaults.write_text("\n".join(["static int succeed(void) { return 0; }", *aliases]))
    symbol_versions = directory / "versions"
    symbol_versions.write_text("".join(f"{each} {{}};\n" for each in set(symbols.values()) if each))
    options = [f"-DNCCL_VERSION={nccl_version(packages)}", f"-Wl,--version-script={symbol_versions}"]
    run("cc", "-shared", "-fPIC", *options, "-o", library, SOURCE, defaults)

    needed = NVIDIA_LIBRARY.findall(subprocess.check_output(["readelf", "-d", *users], text=True))
    for name in {*needed, *DRIVER_LIBRARIES}:
        (directory / name).symlink_to(library.name)


def nccl_version(packages: Path) -> int:
    """Return the version of NCCL that PyTorch requires, as `ncclGetVersion` encodes it."""
    (metadata,) = packages.glob("torch-*/METADATA")
    major, minor, patch = re.findall(r"nvidia-nccl-cu\d+ ?\(?==(\d+)\.(\d+)\.(\d+)", metadata.read_text())[0]
    return 10_000 * int(major) + 100 * int(minor) + int(patch)
