"""Report the space that a project uses, and drop its cached results."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from ffd.api.access import Access
from ffd.api.auth.permissions import ALL
from ffd.api.auth.request_context import DEFAULT_PROJECT
from ffd.api.limits import check_name
from ffd.core.cache.entries import CacheEntry
from ffd.core.commands import DropResults
from ffd.protocol.disk_shapes import DiskUsage
from ffd.protocol.shapes import CachedResults, CacheDropped, StoragePage

LISTED_COUNT = 1_000
DROP_BATCH_COUNT = 10_000  # results per command, so that one step stays short


async def storage(access: Access, project: str) -> StoragePage:
    project = access.check_project(project or DEFAULT_PROJECT)
    entries = await access.engine.cached_results(project)
    groups: dict[tuple[str, str], list[CacheEntry]] = defaultdict(list)
    for entry in entries:
        groups[entry.workflow, entry.task].append(entry)
    cached = [
        CachedResults(
            workflow,
            task,
            count=len(group),
            expired_count=sum(entry.is_expired for entry in group),
            blob_bytes=sum(entry.blob_bytes for entry in group),
            latest_at_ms=max(entry.at_ms for entry in group),
        )
        for (workflow, task), group in sorted(groups.items())
    ]
    return replace(
        await access.engine.blob_usage(project),
        cached_count=len(entries),
        cached_bytes=sum(each.blob_bytes for each in cached),
        cached=tuple(sorted(cached, key=lambda each: -each.blob_bytes)[:LISTED_COUNT]),
    )


async def disk_usage(access: Access, project: str, ref: str) -> DiskUsage:
    """Measure the files of the run `ref`, or else of the project's runs. `*` stands for all readable projects."""
    if ref:
        return await access.engine.disk_usage(workflow=await access.locate(ref, project))
    if project == ALL:
        scopes = [""] if access.sees_all else access.scopes
        usage = _total(await asyncio.gather(*(access.engine.disk_usage(project=scope) for scope in scopes)))
    else:
        usage = await access.engine.disk_usage(project=access.check_project(project or DEFAULT_PROJECT))
    if access.sees_all:  # Nothing says which project's files are in these directories.
        usage = replace(usage, directories=tuple(await access.engine.stored_directories()))
    return usage


def _total(parts: Sequence[DiskUsage]) -> DiskUsage:
    runs = [run for part in parts for run in part.runs]
    runs.sort(key=lambda run: run.size_bytes + sum(kept.size_bytes for kept in run.kept), reverse=True)
    return DiskUsage(
        runs=tuple(runs[:LISTED_COUNT]),
        run_count=sum(part.run_count for part in parts),
        size_bytes=sum(part.size_bytes for part in parts),
        is_partial=any(part.is_partial for part in parts),
        has_claims=any(part.has_claims for part in parts),
        kept_bytes=sum(part.kept_bytes for part in parts),
        is_kept_partial=any(part.is_kept_partial for part in parts),
    )


async def drop_cache(access: Access, project: str, workflow: str, task: str) -> CacheDropped:
    """Drop the project's cached results. `workflow` and `task` select them by name unless they are empty."""
    project = access.check_project(project or DEFAULT_PROJECT)
    check_name(workflow, "workflow", access.limits)
    check_name(task, "task", access.limits)
    entries = [
        entry
        for entry in await access.engine.cached_results(project)
        if workflow in ("", entry.workflow) and task in ("", entry.task)
    ]
    for start in range(0, max(1, len(entries)), DROP_BATCH_COUNT):
        keys = tuple(entry.key for entry in entries[start : start + DROP_BATCH_COUNT])
        command = DropResults(by=access.principal.name, project=project, keys=keys)
        await access.ask(command, target=f"{workflow or '*'}/{task or '*'}")
    return CacheDropped(project, len(entries), sum(entry.blob_bytes for entry in entries))
