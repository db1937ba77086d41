"""A program that prints the UUIDs of all GPUs in CUDA's default order, as a JSON list. It creates no CUDA context.

NVIDIA does not specify that order, and it can differ from that of nvidia-smi even among GPUs of one model.
The program prints `null` if CUDA is not installed, and fails if CUDA does.

A second entry point, `start`, only initializes the driver.
"""

from __future__ import annotations

import ctypes
import json
import os
import sys
import uuid
from contextlib import suppress
from ctypes import byref, c_int

from ffd.runner.sampling.nvml import DIRECTORIES

LIBRARY = "libcuda.so.1"
UUID_BYTES = 16


def main() -> None:
    os.environ.pop("CUDA_VISIBLE_DEVICES", None)
    os.environ.pop("CUDA_DEVICE_ORDER", None)
    cuda = _load()
    print(json.dumps(None if cuda is None else _list_uuids(cuda)))


def start() -> None:
    """Call `cuInit` for the devices in the last arguments. Print its error as a JSON string, or "" if it works."""
    os.environ["CUDA_VISIBLE_DEVICES"] = ",".join(sys.argv[2:])
    cuda = _load()
    error = ""
    if cuda is None:
        error = f"cannot load {LIBRARY}"
    elif code := cuda.cuInit(0):
        error = f"cuInit returned error {code}"
        text = ctypes.c_char_p()
        if hasattr(cuda, "cuGetErrorString") and not cuda.cuGetErrorString(code, byref(text)) and text.value:
            error += f", {text.value.decode(errors='replace')}"
    print(json.dumps(error), flush=True)


def _load() -> ctypes.CDLL | None:
    os.environ["CUDA_MPS_PIPE_DIRECTORY"] = os.devnull  # Do not become a client of the Multi-Process Service.
    for directory in ("", *DIRECTORIES):
        with suppress(OSError):
            return ctypes.CDLL(os.path.join(directory, LIBRARY))
    return None


def _list_uuids(cuda: ctypes.CDLL) -> list[str]:
    def call(name: str, *arguments: object) -> None:
        if code := getattr(cuda, name)(*arguments):
            sys.exit(f"{name} returned error {code}")

    call("cuInit", 0)
    count = c_int()
    call("cuDeviceGetCount", byref(count))
    uuids = []
    for number in range(count.value):
        device = c_int()
        buffer = ctypes.create_string_buffer(UUID_BYTES)
        call("cuDeviceGet", byref(device), number)
        call("cuDeviceGetUuid", buffer, device)
        uuids.append(f"GPU-{uuid.UUID(bytes=buffer.raw)}")
    return uuids
