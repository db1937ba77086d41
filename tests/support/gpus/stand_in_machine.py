"""A machine with stand-ins for nvidia-smi, NVML and the CUDA driver, which all read one list of GPUs."""

import json
import subprocess
from pathlib import Path

from support.sampling import nvml_stand_in

NVIDIA_SMI = """#!/bin/sh
while grep -q hangs "$STAND_IN_GPUS"; do sleep 0.2; done
case $1 in *driver_version*) echo stand-in; exit;; esac
awk '{ number = NR - 1; bus = sprintf("00000000:%02X:00.0", NR) }
     $6 ~ /lost|gone/ { print "Unable to determine the device handle for GPU" number ": Unknown Error"; next }
     { mig = $6 == "reset" ? "[GPU requires reset]" : "Disabled" }
     { print "NVIDIA H100, 81920, " number ", " bus ", " mig ", " $1 }' "$STAND_IN_GPUS"
"""


def uuid_of(number: int) -> str:
    return f"GPU-5c89852c-d268-c3f3-1b07-{number:012x}"


class StandInMachine:
    """Builds the stand-ins in `directory`, with four healthy GPUs. A process finds them and `path` through `env`."""

    def __init__(self, directory: Path, path: str) -> None:
        self.env = {**nvml_stand_in.build(directory), "PATH": f"{directory}:{path}"}
        devices_file = f"-DDEVICES_FILE={json.dumps(self.env['STAND_IN_GPUS'])}"  # Tasks do not inherit the variable.
        source = Path(__file__).with_name("cuda_stand_in.c")
        subprocess.run(["cc", "-shared", "-fPIC", devices_file, "-o", directory / "libcuda.so.1", source], check=True)
        (directory / "nvidia-smi").write_text(NVIDIA_SMI)
        (directory / "nvidia-smi").chmod(0o755)
        self.set_states("ok ok ok ok")
        self.cuda_file = Path(self.env["STAND_IN_GPUS"] + ".cuda")

    def set_cuda(self, *, error: int = 0, delay_ms: int = 0) -> None:
        self.cuda_file.write_text(f"{error} {delay_ms}")

    def set_nvml(self, *, error: int = 0, delay_ms: int = 0) -> None:
        Path(self.env["STAND_IN_GPUS"] + ".nvml").write_text(f"{error} {delay_ms}")

    def set_default_order(self, *, is_reversed: bool) -> None:
        """Choose how CUDA numbers the GPUs without CUDA_DEVICE_ORDER=PCI_BUS_ID."""
        marker = Path(self.env["STAND_IN_GPUS"] + ".reversed")
        if is_reversed:
            marker.touch()
        else:
            marker.unlink(missing_ok=True)

    def set_states(self, states: str) -> None:
        """Give each GPU one of the states in nvml_stand_in.c, or `removed` to leave it out."""
        lines = [f"{uuid_of(n)} -1 0 -1 0 {state}" for n, state in enumerate(states.split()) if state != "removed"]
        nvml_stand_in.set_devices(self.env, *lines)
