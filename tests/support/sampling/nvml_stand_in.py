"""Build the stand-in for NVIDIA's management library. nvml_stand_in.c describes its devices."""

import subprocess
from pathlib import Path


def build(directory: Path) -> dict[str, str]:
    """Compile the library in `directory`, and return the variables with which a process finds it."""
    source = Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", directory / "libnvidia-ml.so.1", source], check=True)
    return {"LD_LIBRARY_PATH": str(directory), "STAND_IN_GPUS": str(directory / "gpus")}


def set_devices(env: dict[str, str], *lines: str) -> None:
    new = Path(env["STAND_IN_GPUS"] + ".new")
    new.write_text("\n".join(lines))
    new.replace(env["STAND_IN_GPUS"])
