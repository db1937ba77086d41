"""The programs that `./dev test-gpu` runs as tasks: `python cuda_program.py MODE`.

Each prints its findings on a line that starts with `found=`. Only the all-reduce needs more than the CUDA driver.
"""

import ctypes
import json
import os
import signal
import sys
import time
import uuid
from ctypes import byref, c_int, c_size_t, c_ubyte, c_ulonglong, c_void_p
from pathlib import Path

BUFFER_BYTES = 512 << 20
NO_DEVICE = 100
CUDA = ctypes.CDLL("libcuda.so.1")


def call(name: str, *arguments: object) -> None:
    if code := getattr(CUDA, name)(*arguments):
        sys.exit(f"{name} failed with CUDA error {code}")


def devices() -> dict[str, c_int]:
    """Return the GPUs that CUDA gives this process, by UUID."""
    if CUDA.cuInit(0) == NO_DEVICE:
        return {}
    count = c_int()
    call("cuDeviceGetCount", byref(count))
    found = {}
    for number in range(count.value):
        device = c_int()
        raw = ctypes.create_string_buffer(16)
        call("cuDeviceGet", byref(device), number)
        call("cuDeviceGetUuid", raw, device)
        found[f"GPU-{uuid.UUID(bytes=raw.raw)}"] = device
    return found


def report(**facts: object) -> None:
    facts["item"] = int(os.environ.get("FFD_ITEM", "0"))
    facts["devices"] = list(devices())
    facts["visible"] = os.environ.get("CUDA_VISIBLE_DEVICES")
    facts["uuids"] = os.environ.get("FFD_GPU_UUIDS", "")
    os.write(1, f"found={json.dumps(facts)}\n".encode())


def hold() -> None:
    report()
    signal.pause()


def train() -> None:
    """Keep a GPU busy until SIGTERM, and then save a value from its memory. The next attempt only loads that value."""
    checkpoint = Path(os.environ["FFD_CHECKPOINT_DIR"], "value")
    if checkpoint.exists():
        report(loaded=int(checkpoint.read_text()))
        return
    stops = []
    signal.signal(signal.SIGTERM, lambda number, frame: stops.append(number))
    context = c_void_p()
    address = c_ulonglong()
    (device,) = devices().values()
    call("cuDevicePrimaryCtxRetain", byref(context), device)
    call("cuCtxSetCurrent", context)
    call("cuMemAlloc_v2", byref(address), c_size_t(BUFFER_BYTES))
    written = c_ubyte(1 + os.getpid() % 255)
    call("cuMemsetD8_v2", address, written, c_size_t(BUFFER_BYTES))
    report(written=written.value, buffer_bytes=BUFFER_BYTES)
    while not stops:
        call("cuMemsetD8_v2", address, written, c_size_t(BUFFER_BYTES))
        call("cuCtxSynchronize")

    time.sleep(1)  # A save takes time, in which the program must not be killed.
    read = c_ubyte()
    call("cuMemcpyDtoH_v2", byref(read), address, c_size_t(1))
    checkpoint.write_text(str(read.value))
    sys.exit(128 + signal.SIGTERM)


def all_reduce(backend: str) -> None:
    import torch
    import torch.distributed as dist

    dist.init_process_group(backend)
    value = torch.tensor([dist.get_rank() + 1.0], device="cuda" if backend == "nccl" else "cpu")
    dist.all_reduce(value)
    report(total=value.item(), torch=torch.__version__)
    dist.destroy_process_group()


if __name__ == "__main__":
    {"report": report, "hold": hold, "train": train, "all-reduce": all_reduce}[sys.argv[1]](*sys.argv[2:])
