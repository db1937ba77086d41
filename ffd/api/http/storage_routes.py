"""The HTTP routes for a project's use of space and its cached results."""

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Scope
from ffd.api.operations import storage
from ffd.protocol.disk_shapes import DiskUsage
from ffd.protocol.shapes import CacheDropped, StoragePage


class DropCache(Scope):
    """The cached results to drop.

    Attributes:
        workflow: Drop only the results of workflows with this name.
        task: Drop only the results of tasks with this name.
    """

    workflow: str = ""
    task: str = ""


class DiskUsageQuery(Scope):
    """The runs to measure.

    Attributes:
        ref: Measure only this run, instead of all runs of the project.
    """

    ref: str = ""


async def get_disk_usage(call: Call) -> DiskUsage:
    return await storage.disk_usage(call.access, call.query.project, call.query.ref)


async def get_storage(call: Call) -> StoragePage:
    return await storage.storage(call.access, call.query.project)


async def drop_cache(call: Call) -> CacheDropped:
    return await storage.drop_cache(call.access, call.query.project, call.query.workflow, call.query.task)


STORAGE_ROUTES: tuple[Route, ...] = (
    Route(
        "GET", f"{PREFIX}/storage", "storage", "Get a project's blob usage and cache", get_storage, StoragePage, Scope
    ),
    Route(
        "GET",
        f"{PREFIX}/disk-usage",
        "disk_usage",
        "Measure the files of runs",
        get_disk_usage,
        DiskUsage,
        DiskUsageQuery,
    ),
    Route("DELETE", f"{PREFIX}/cache", "drop_cache", "Drop cached results", drop_cache, CacheDropped, DropCache),
)
