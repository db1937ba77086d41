"""Name the parts of the cluster's GPU-hours, for the tables of `ffd usage` and `ffd simulate`."""

from typing import NamedTuple

from ffd.core.page_types.usage import ClusterUsage


class UsagePart(NamedTuple):
    """A part of the cluster's GPU-hours. One that `is_optional` is listed only if it is not 0."""

    field: str
    title: str
    is_optional: bool = False

    def hours(self, usage: ClusterUsage) -> float:
        return float(getattr(usage, self.field))

    def hours_text(self, usage: ClusterUsage) -> str:
        return f"{self.hours(usage):,.2f}"

    def share_text(self, usage: ClusterUsage) -> str:
        return f"{self.hours(usage) / (usage.total_gpu_hours or 1):.1%}"


PARTS = (
    UsagePart("running_gpu_hours", "running"),
    UsagePart("starting_gpu_hours", "starting"),
    UsagePart("preempted_gpu_hours", "lost to preemption"),
    UsagePart("failed_gpu_hours", "lost to failure"),
    UsagePart("reserved_gpu_hours", "reserved"),
    UsagePart("free_waiting_gpu_hours", "free while work waits"),
    UsagePart("free_gpu_hours", "free"),
    UsagePart("down_gpu_hours", "down"),
    UsagePart("outside_gpu_hours", "used outside ffd", is_optional=True),
    UsagePart("unrecorded_gpu_hours", "not recorded", is_optional=True),
    UsagePart("total_gpu_hours", "total"),
)


def listed_parts(*usages: ClusterUsage) -> list[UsagePart]:
    return [part for part in PARTS if not part.is_optional or any(round(part.hours(each), 2) for each in usages)]
