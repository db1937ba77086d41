"""A program that reads NVIDIA's management library (NVML) and prints one line a second, until its input is closed.

    {"GPU-5c89…": [87.5, 100, 64424509440, 85520809984]}    mean and peak utilization, used and total memory

The peak includes the media engines. A value that NVML does not supply is null. This is a separate process because calls
into a faulty driver can crash or block forever. A second entry point, `survey`, prints each GPU's health once.
"""

from __future__ import annotations

import ctypes
import json
import os
import random
import select
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ctypes import byref, c_uint, c_ulonglong, c_void_p
from typing import Any

LIBRARY = "libnvidia-ml.so.1"
# The sidecar's interpreter ignores the image's search path. GKE mounts the driver in /usr/local/nvidia.
DIRECTORIES = ("/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib64", "/usr/local/nvidia/lib64")
INTERVAL_S = 1.0
MAX_CPU_SHARE = 0.003  # If the driver's calls are expensive, the interval grows to keep within this share of a core.
MAX_INTERVAL_S = 3.0  # With its jitter, this still gives each sample of five seconds a reading.
# These engines run no kernels, so the GPU's utilization can be 0 while they encode or decode videos and images.
ENGINES = ("Encoder", "Decoder", "Jpg", "Ofa")
UUID_BYTES = 96
GPU_UTILIZATION_SAMPLES, UNSIGNED_INT = 1, 1  # values of nvmlSamplingType_t and nvmlValueType_t
SAMPLES_COUNT = 256
CORE_SENSOR = 0  # a value of nvmlTemperatureSensors_t
FUNCTION_NOT_FOUND, GPU_IS_LOST, RESET_REQUIRED, UNKNOWN_ERROR = 13, 15, 16, 999  # values of nvmlReturn_t
LOST = "is lost"
FAULTS = {GPU_IS_LOST: LOST, RESET_REQUIRED: "needs a reset"}  # Any other code only means that a reading is missing.
HANDLE_FAULTS = {**FAULTS, UNKNOWN_ERROR: LOST}  # Many drivers give this code when they cannot open a lost GPU.


class Utilization(ctypes.Structure):
    _fields_ = (("gpu", c_uint), ("memory", c_uint))


class Value(ctypes.Union):
    _fields_ = (("unsigned", c_uint), ("widest", c_ulonglong))


class Sample(ctypes.Structure):
    _fields_ = (("at_us", c_ulonglong), ("value", Value))


class Memory(ctypes.Structure):
    """nvmlMemory_t, whose `used` includes what the driver reserves for itself."""

    _fields_ = tuple((name, c_ulonglong) for name in ("total", "free", "used"))


class MemoryV2(ctypes.Structure):
    _fields_ = (("version", c_uint), *((name, c_ulonglong) for name in ("total", "reserved", "free", "used")))


class Nvml:
    """The loaded library. Raises FileNotFoundError if there is none, and OSError if it cannot reach the driver."""

    def __init__(self) -> None:
        self._samples = (Sample * SAMPLES_COUNT)()
        self._seen_us: dict[int | None, int] = {}  # the time of each device's newest sample
        code = 0
        for directory in ("", *os.environ.get("LD_LIBRARY_PATH", "").split(":"), *DIRECTORIES):
            with suppress(OSError):
                self._library = ctypes.CDLL(os.path.join(directory, LIBRARY))
                code = self._code("nvmlInit_v2")
                if not code:
                    return
        if code:
            raise OSError(f"nvmlInit_v2 returned error {code}")
        raise FileNotFoundError(f"cannot load {LIBRARY}")

    def _code(self, name: str, *arguments: Any) -> int:
        """Call a function, and return its code. Older drivers lack some functions."""
        function = getattr(self._library, name, None)
        return FUNCTION_NOT_FOUND if function is None else int(function(*arguments))

    def _call(self, name: str, *arguments: Any) -> bool:
        """Call a function, and return whether it succeeded."""
        return self._code(name, *arguments) == 0

    def find(self, uuid: str) -> c_void_p | None:
        device = c_void_p()
        code = self._code("nvmlDeviceGetHandleByUUID", uuid.encode(), byref(device))
        if code in HANDLE_FAULTS:  # The search by UUID can fail because any other GPU is lost.
            return dict(self.visible()).get(uuid)
        return None if code else device

    def statuses(self) -> list[dict[str, Any]]:
        """Return the fields of `GpuStatus` for each GPU, by its number."""
        count = c_uint()
        if not self._call("nvmlDeviceGetCount_v2", byref(count)):
            raise OSError("cannot count the GPUs")
        return [self._status(number) for number in range(count.value)]

    def _status(self, number: int) -> dict[str, Any]:
        device = c_void_p()
        if code := self._code("nvmlDeviceGetHandleByIndex_v2", number, byref(device)):
            return {"fault": HANDLE_FAULTS.get(code, "")}
        uuid = ctypes.create_string_buffer(UUID_BYTES)
        codes = (
            self._code("nvmlDeviceGetUUID", device, uuid, UUID_BYTES),
            self._code("nvmlDeviceGetUtilizationRates", device, byref(Utilization())),
            # A GPU that needs a reset can still report its memory, and call its utilization unsupported.
            self._code("nvmlDeviceGetPerformanceState", device, byref(c_uint())),
            self._code("nvmlDeviceGetTemperature", device, CORE_SENSOR, byref(c_uint())),
        )
        used, total = self._memory(device)
        return {
            "uuid": uuid.value.decode(),
            "fault": next((FAULTS[code] for code in codes if code in FAULTS), ""),
            "is_cut": bool(self._slices(device)),
            "memory_share": used / total if used and total else 0.0,
        }

    def visible(self) -> Iterator[tuple[str, c_void_p]]:
        """Yield the UUID and handle of each accessible device. A partitioned GPU is represented by its MIG slices."""
        for gpu in self._handles("nvmlDeviceGetCount_v2", "nvmlDeviceGetHandleByIndex_v2"):
            for device in self._slices(gpu) or [gpu]:
                uuid = ctypes.create_string_buffer(UUID_BYTES)
                if self._call("nvmlDeviceGetUUID", device, uuid, UUID_BYTES):
                    yield uuid.value.decode(), device

    def _slices(self, gpu: c_void_p) -> list[c_void_p]:
        return self._handles("nvmlDeviceGetMaxMigDeviceCount", "nvmlDeviceGetMigDeviceHandleByIndex", gpu)

    def _handles(self, get_count: str, get_handle: str, *parent: c_void_p) -> list[c_void_p]:
        count = c_uint()
        handles = [c_void_p() for _ in range(count.value)] if self._call(get_count, *parent, byref(count)) else []
        return [each for index, each in enumerate(handles) if self._call(get_handle, *parent, index, byref(each))]

    def read(self, device: c_void_p) -> list[float | None]:
        """Return the device's entry of a line."""
        rates = Utilization()
        current = [rates.gpu] if self._call("nvmlDeviceGetUtilizationRates", device, byref(rates)) else []
        current = [percent for percent in current if percent <= 100]
        percents = self._buffered_percents(device) or current
        mean = sum(percents) / len(percents) if percents else None
        peak = max(percents + current + self._engine_percents(device)) if percents else None
        return [mean, peak, *self._memory(device)]

    def _memory(self, device: c_void_p) -> tuple[int | None, int | None]:
        """Return the device's used and total memory in bytes."""
        memory, old = MemoryV2(version=ctypes.sizeof(MemoryV2) | 2 << 24), Memory()
        for name, info in (("nvmlDeviceGetMemoryInfo_v2", memory), ("nvmlDeviceGetMemoryInfo", old)):
            if self._call(name, device, byref(info)) and info.used <= info.total < 1 << 53:
                return info.used, info.total
        return None, None

    def _engine_percents(self, device: c_void_p) -> list[int]:
        """Return the current utilization of each of the `ENGINES` that the device has."""
        percent, period_us = c_uint(), c_uint()
        return [
            percent.value
            for engine in ENGINES
            if self._call(f"nvmlDeviceGet{engine}Utilization", device, byref(percent), byref(period_us))
            and percent.value <= 100
        ]

    def _buffered_percents(self, device: c_void_p) -> list[int]:
        """Return the utilization samples that the driver has taken since the last call.

        The current rate describes as little as a sixth of a second, so polling it alone would miss short bursts.
        """
        kind, count, seen_us = c_uint(), c_uint(SAMPLES_COUNT), self._seen_us.get(device.value)
        arguments = (GPU_UTILIZATION_SAMPLES, c_ulonglong(seen_us or 0), byref(kind), byref(count), self._samples)
        if not self._call("nvmlDeviceGetSamples", device, *arguments) or kind.value != UNSIGNED_INT:
            return []
        samples = [each for each in self._samples[: count.value] if each.at_us > (seen_us or 0)]
        self._seen_us[device.value] = max((each.at_us for each in samples), default=seen_us or 0)
        # The first call returns the whole buffer, which reaches back to earlier users of the GPU.
        return [each.value.unsigned for each in samples if seen_us and each.value.unsigned <= 100]


def survey() -> None:
    try:
        print(json.dumps(Nvml().statuses()))
    except FileNotFoundError:
        print("null")
    except OSError as error:
        sys.exit(str(error))


def main(uuids: Sequence[str]) -> None:
    """Report on the devices with these UUIDs, or on all accessible ones if there are none."""
    nvml = Nvml()
    devices: dict[str, c_void_p | None] = dict.fromkeys(uuids) if uuids else dict(nvml.visible())
    wait_s, costs_s = 0.0, [0.0]
    while devices and not select.select([sys.stdin], [], [], wait_s)[0]:
        started_s = time.process_time()
        devices = {uuid: device or nvml.find(uuid) for uuid, device in devices.items()}
        print(json.dumps({uuid: nvml.read(each) if each else [None] * 4 for uuid, each in devices.items()}), flush=True)
        costs_s = [costs_s[-1], time.process_time() - started_s]  # One slow round, such as the first, does not count.
        # The jitter keeps the readings from always hitting the same phase of a training step.
        wait_s = min(max(INTERVAL_S, min(costs_s) / MAX_CPU_SHARE), MAX_INTERVAL_S) * random.uniform(0.8, 1.2)
