"""Read the CPU and memory limits that control groups (cgroups) impose on this process.

A container, Slurm job or systemd unit may be limited to a part of the machine. This module never sets limits.
"""

from collections.abc import Iterator
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
MEMBERSHIP = Path("/proc/self/cgroup")


def memory_bytes() -> int:
    """Return the lowest memory limit of this process's cgroup and its ancestors, or 0 if there is no limit."""
    limits = [*_read_numbers("memory", "memory.max"), *_read_numbers("memory", "memory.limit_in_bytes")]
    # cgroup v1 uses a huge number to mean "unlimited".
    return min((limit for limit in limits if limit < 1 << 60), default=0)


def cpu_millis() -> int:
    """Return the lowest cgroup CPU limit in thousandths of a CPU, or 0 if there is no limit."""
    limits = []
    for text in _read_files(
        "cpu", "cpu.max"
    ):  # Quota and period in microseconds, e.g. "200000 100000" or "max 100000".
        quota, _, period = text.partition(" ")
        if quota.isdecimal():
            limits.append(int(quota) * 1000 // int(period))
    quotas, periods = _read_numbers("cpu", "cpu.cfs_quota_us"), _read_numbers("cpu", "cpu.cfs_period_us")
    limits += [quota * 1000 // period for quota, period in zip(quotas, periods, strict=False) if quota > 0]
    return min(limits, default=0)


def oom_kill_count() -> int | None:
    """Return the number of out-of-memory kills in this process's cgroup, or None if it is not available."""
    for text in _read_files("memory", "memory.events"):
        events = dict(line.split(" ", 1) for line in text.splitlines())
        return int(events.get("oom_kill", 0))
    return None


def _read_numbers(controller: str, name: str) -> list[int]:
    return [int(text) for text in _read_files(controller, name) if text.removeprefix("-").isdecimal()]


def _read_files(controller: str, name: str) -> Iterator[str]:
    """Yield the contents of the file `name` in this process's cgroup and then in each ancestor cgroup."""
    try:
        lines = MEMBERSHIP.read_text().splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if controllers and controller not in controllers.split(","):
            continue
        top = ROOT / controllers if controllers else ROOT
        group = top / path.strip("/")
        while True:
            if (group / name).is_file():
                yield (group / name).read_text().strip()
            if group == top or top not in group.parents:
                break
            group = group.parent
