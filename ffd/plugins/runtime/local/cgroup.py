"""What control groups leave this process of the machine: a container, a Slurm job or a systemd unit has less than all.

Called by `machine` and `processes`. Empty where there are none. Never here: limits that we set ourselves.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
MEMBERSHIP = Path("/proc/self/cgroup")


def memory_bytes() -> int:
    """The least limit on memory of our groups; 0 = none."""
    limits = [*_numbers("memory", "memory.max"), *_numbers("memory", "memory.limit_in_bytes")]
    return min((limit for limit in limits if limit < 1 << 60), default=0)  # version 1 says "none" by a huge number


def cpu_millis() -> int:
    """The least share of processors, in thousandths; 0 = no limit."""
    found = []
    for text in _texts("cpu", "cpu.max"):  # "200000 100000": microseconds of each period; "max 100000"
        quota, _, period = text.partition(" ")
        if quota.isdecimal():
            found.append(int(quota) * 1000 // int(period))
    quotas, periods = _numbers("cpu", "cpu.cfs_quota_us"), _numbers("cpu", "cpu.cfs_period_us")
    found += [quota * 1000 // period for quota, period in zip(quotas, periods, strict=False) if quota > 0]
    return min(found, default=0)


def oom_kill_count() -> int | None:
    """Processes of our own group that were killed for want of memory; None where the group does not say."""
    for text in _texts("memory", "memory.events"):
        events = dict(line.split(" ", 1) for line in text.splitlines())
        return int(events.get("oom_kill", 0))
    return None


def _numbers(controller: str, name: str) -> list[int]:
    return [int(text) for text in _texts(controller, name) if text.removeprefix("-").isdecimal()]


def _texts(controller: str, name: str) -> Iterator[str]:
    """What this file says in our group and in those above it, ours first."""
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
