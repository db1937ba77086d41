"""Build the pages that show an attempt's measured GPU, CPU and memory use beside what it requested."""

from ffd.core.pages import UsePage, UseValues
from ffd.core.row_parts.use_summary import AttemptUse, UseSummary
from ffd.core.spec import Resources, Task
from ffd.core.workflow.live import LiveTask


def last_uses(task: LiveTask, number: int) -> dict[str, UsePage]:
    """Return the `use_pages` of an item's last attempt, or {} if that was not measured or a newer one is active."""
    item = task.items[number]
    if item.use is None or item.live is not None or item.origin is not None:
        return {}
    return use_pages(item.use, task.vertex_of(number).spec)


def use_pages(use: AttemptUse, task: Task) -> dict[str, UsePage]:
    """Return the use of each measured gang role by its name, and that of all replicas under the key ""."""
    summaries = use if isinstance(use, dict) else {"": use}
    requests = {"": task.resources, **{role.name: role.resources for role in task.gang.roles}}
    return {name: _use_page(summaries[name], request) for name, request in requests.items() if name in summaries}


def _use_page(summary: UseSummary, resources: Resources) -> UsePage:
    return UsePage(
        overall=values_of(summary),
        measured_ms=summary.measured_ms,
        gpu_total_memory_bytes=summary.gpu_total_memory_bytes,
        idlest_rank=summary.idlest_rank,
        idlest_gpu_percent=summary.idlest_gpu_percent,
        requested_gpu_millis=resources.held_gpu_millis,
        requested_mig_count=resources.mig_count,
        requested_cpu_millis=resources.cpu_millis - resources.sidecar_cpu_millis,
        requested_memory_bytes=resources.held_memory_bytes - resources.sidecar_memory_bytes,
    )


def values_of(use: AttemptUse) -> UseValues:
    summary = use[""] if isinstance(use, dict) else use
    return UseValues(
        gpu_percent=summary.gpu_percent,
        gpu_memory_bytes=summary.gpu_memory_bytes,
        cpu_millis=summary.cpu_millis,
        memory_bytes=summary.memory_bytes,
    )
