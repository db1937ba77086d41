"""Sample the container that this process runs in: its control group (cgroup), and the GPUs that it was given."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from ffd.runner.sampling.gpus import GpuMonitor

INTERVAL_S = 5.0
MAX_INTERVAL_S = 60.0  # After a longer pause, such as a frozen container, the readings do not describe the interval.
ROOT, MEMBERSHIP = Path("/sys/fs/cgroup"), Path("/proc/self/cgroup")

Json = dict[str, Any]


def samples(env: Mapping[str, str], stopped: threading.Event) -> Iterator[Json]:
    """Yield a sample every `INTERVAL_S` until `stopped` is set. `env` holds the task's variables."""
    cgroup, gpus = Cgroup(), AllocatedGpus(env)
    try:
        gpus.collect()
        before_s, cpu_before_us = time.monotonic(), cgroup.cpu_us()
        while not stopped.wait(INTERVAL_S):
            now_s, cpu_us = time.monotonic(), cgroup.cpu_us()
            elapsed_ms = max(1, round(1000 * (now_s - before_s)))
            sample = {"covered_ms": elapsed_ms, "memory_bytes": cgroup.memory_bytes(), "gpus": gpus.collect()}
            if cpu_us is not None and cpu_before_us is not None and cpu_us >= cpu_before_us:
                sample["cpu_millis"] = (cpu_us - cpu_before_us) // elapsed_ms
            before_s, cpu_before_us = now_s, cpu_us
            if elapsed_ms <= 1000 * MAX_INTERVAL_S:
                yield sample
    finally:
        gpus.close()


class AllocatedGpus:
    """The container's own GPUs. A privileged container also sees those of other pods."""

    def __init__(self, env: Mapping[str, str]) -> None:
        count = env.get("FFD_GPU_COUNT", "")
        self._count = int(count) if count.isdecimal() else 0
        named = [each for each in env.get("NVIDIA_VISIBLE_DEVICES", "").split(",") if each.startswith(("GPU-", "MIG-"))]
        self._monitor = GpuMonitor(named if len(named) == self._count else ())
        self.close = self._monitor.close

    def collect(self) -> list[Json]:
        """Return an entry for each allocated GPU. All are empty if it is unknown which devices those are."""
        found = list(self._monitor.collect().values()) if self._count else []
        return found if len(found) == self._count else [{}] * self._count


class Cgroup:
    """The counters of this process's cgroup, in version 1 or 2. A counter that cannot be read is None."""

    def __init__(self) -> None:
        self._directories: dict[str, Path] = {}  # by controller, or "" for version 2
        with suppress(OSError, ValueError):
            for line in MEMBERSHIP.read_text().splitlines():
                _, controllers, path = line.split(":", 2)
                mount = ROOT / controllers
                own = mount / path.strip("/")
                directory = own if own.is_dir() else mount  # Container runtimes mount only the container's own group.
                # Skip the machine's root group. It has `release_agent` in version 1, and no `cgroup.type` in version 2.
                if not (directory / "release_agent").exists() if controllers else (directory / "cgroup.type").exists():
                    self._directories.update(dict.fromkeys(controllers.split(","), directory))

    def cpu_us(self) -> int | None:
        total_ns = self._read("cpuacct", "cpuacct.usage")
        return self._read("", "cpu.stat", "usage_usec") if total_ns is None else total_ns // 1000

    def memory_bytes(self) -> int | None:
        """Return the working set as the kubelet defines it: all memory except for inactive file cache."""
        versions = (("", "memory.current", "inactive_file"), ("memory", "memory.usage_in_bytes", "total_inactive_file"))
        for controller, name, cache_key in versions:
            used, cache = self._read(controller, name), self._read(controller, "memory.stat", cache_key)
            if used is not None and cache is not None:
                return max(0, used - cache)
        return None

    def _read(self, controller: str, name: str, key: str = "") -> int | None:
        """Return the number in a file, or the one that follows `key`."""
        try:
            with open(os.path.join(self._directories[controller], name), encoding="ascii") as file:
                words = file.read().split()
            return int(words[words.index(key) + 1 if key else 0])
        except (OSError, ValueError, LookupError):
            return None
