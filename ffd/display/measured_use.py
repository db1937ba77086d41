"""Format a task's measured GPU, CPU and memory use beside its request. A missing value is never shown as a number."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from ffd.core.pages import UsePage, UseValues
from ffd.core.text import counted, some
from ffd.display import terminal

MISSING = "not measured"


def percent(value: float) -> str:
    """Format a utilization, so that 0% means that the GPU did nothing."""
    return "<1%" if 0 < value < 1 else f"{value:.0f}%"


def cpus(millis: int) -> str:
    return f"{round(millis / 1000, 2 if millis < 10_000 else 1):g}"


class Resource(NamedTuple):
    """A field of `UseValues`, and its series. `statistic` says how it summarizes time, GPUs and replicas."""

    title: str
    field: str
    series: str
    statistic: str
    format: Callable[[Any], str]

    def text(self, values: UseValues | None, missing: str = MISSING) -> str:
        value = getattr(values, self.field, None)
        return missing if value is None else self.format(value)


RESOURCES = GPU, GPU_MEMORY, CPU, RAM = (
    Resource("GPU", "gpu_percent", "gpu_percent", "mean", percent),
    Resource("GPU memory", "gpu_memory_bytes", "gpu_memory_gib", "peak", terminal.size),
    Resource("CPU", "cpu_millis", "cpus", "mean", cpus),
    Resource("RAM", "memory_bytes", "memory_gib", "peak", terminal.size),
)


class UseRow(NamedTuple):
    resource: str
    requested: str
    now: str
    overall: str


def requested(page: UsePage) -> dict[Resource, str]:
    """Return what one replica requested, or "" for nothing. A task without GPUs has no entries for them."""
    amounts = {}
    if page.requested_gpu_millis or page.requested_mig_count:
        slices = counted(page.requested_mig_count, "MIG slice")
        amounts[GPU] = slices if page.requested_mig_count else f"{page.requested_gpu_millis / 1000:g}"
        amounts[GPU_MEMORY] = terminal.size(page.gpu_total_memory_bytes) if page.gpu_total_memory_bytes else ""
    amounts[CPU] = cpus(page.requested_cpu_millis) if page.requested_cpu_millis else ""
    amounts[RAM] = terminal.size(page.requested_memory_bytes) if page.requested_memory_bytes else ""
    return amounts


def use_rows(page: UsePage) -> list[UseRow]:
    rows = []
    for resource, amount in requested(page).items():
        overall = resource.text(page.overall, "")
        overall = f"{overall} {resource.statistic}" if overall else MISSING
        rows.append(UseRow(resource.title, amount, resource.text(page.now), overall))
    return rows


def request_notes(pages: Iterable[UsePage]) -> dict[str, str]:
    """Return a note on what a replica requested, by the name of the series. Tasks and items can differ in that."""
    amounts: dict[str, dict[str, None]] = {}
    for page in pages:
        for resource, amount in requested(page).items():
            amounts.setdefault(resource.series, {})[amount or "none"] = None
    titles = {GPU.series: "requested GPUs", GPU_MEMORY.series: "per GPU"}
    return {name: f"{titles.get(name, 'requested')}: {some(each)}" for name, each in amounts.items()}
