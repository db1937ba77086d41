"""The usage report, shared by the gRPC and HTTP APIs. It covers only the caller's projects (invariant S23)."""

import heapq
from collections.abc import Sequence

from msgspec.structs import replace

from ffd.api.access import Access
from ffd.api.auth.permissions import ALL
from ffd.api.auth.user_names import display_names
from ffd.core.pages import RunUsage, UsageReport, WorkflowPage
from ffd.core.spec_rules.scalars import InvalidScalar, duration_ms
from ffd.errors import Refusal
from ffd.plugins.ports import ListQuery
from ffd.views.usage import DIMENSIONS, grouped

MAX_REPORT_ROWS = 10_000
LISTED_RUNS_COUNT = 50
MAX_SEARCHED_RUNS = 50_000


def period_start(since: str, now_ms: int) -> int:
    """Return the time that is the duration `since` before now, as in `ffd usage --since 7d`."""
    try:
        return max(0, now_ms - duration_ms(since))
    except InvalidScalar as error:
        raise Refusal(error.message, field="since", hint=error.hint) from None


async def usage(
    access: Access, since_at_ms: int, by: Sequence[str], project: str = "", until_at_ms: int = 0
) -> UsageReport:
    """Report the GPU time used since `since_at_ms`, grouped by the dimensions `by`, or by project if there are none.

    If `project` is given, report only that project and its sub-projects.
    The period ends now unless `until_at_ms` is set. Only a report of all projects divides the whole cluster's time.
    """
    is_by_run = set(by) == {"run"}
    for name in by:
        if name not in DIMENSIONS and not is_by_run:
            hint = f"use {', '.join(DIMENSIONS)}, or run alone"
            raise Refusal(f"cannot group usage by {name[:40]!r}", field="by", hint=hint)
    if since_at_ms < 0:
        raise Refusal(f"since_at_ms must be 0 or more, got {since_at_ms}", field="since_at_ms")
    scope = f"{access.check_project(project)}/" if project not in ("", ALL) else ""
    if until_at_ms and until_at_ms <= since_at_ms:
        raise Refusal("the end of the period must be after its start", field="until_at_ms")
    engine = access.engine
    report = await (engine.usage(since_at_ms, until_at_ms) if until_at_ms else engine.usage(since_at_ms))
    if until_at_ms and report.until_at_ms == report.since_at_ms:
        hint = "usage is kept by the hour, and after 92 days in blocks of 30 days; choose a longer period"
        raise Refusal("the period is empty after rounding", field="until_at_ms", hint=hint)
    if is_by_run:
        query = ListQuery(project=scope.rstrip("/"), since_at_ms=report.since_at_ms, until_at_ms=report.until_at_ms)
        return replace(report, rows=(), cluster=None, runs=await _most_expensive_runs(access, query))
    selected = (row for row in report.rows if access.may_use(row.project) and f"{row.project}/".startswith(scope))
    rows = grouped(selected, frozenset(by or ("project",)))
    if len(rows) > MAX_REPORT_ROWS:
        hint = "choose a shorter period, or group by fewer dimensions"
        raise Refusal(f"the report has {len(rows)} rows, but the limit is {MAX_REPORT_ROWS}", code="limit", hint=hint)
    name_of = await display_names(engine)
    cluster = report.cluster if access.sees_all and not scope else None
    return replace(report, rows=tuple(replace(row, display_name=name_of(row.user)) for row in rows), cluster=cluster)


async def _most_expensive_runs(access: Access, query: ListQuery) -> tuple[RunUsage, ...]:
    top: list[WorkflowPage] = []
    searched_count = 0
    query = replace(query, limit=access.limits.page_count)
    while pages := await access.workflows(query):
        searched_count += len(pages)
        if searched_count > MAX_SEARCHED_RUNS:
            message = f"the period has more than MAX_SEARCHED_RUNS ({MAX_SEARCHED_RUNS:,}) runs"
            raise Refusal(message, code="limit", hint="choose a shorter period, or one project")
        top += [page for page in pages if page.gpu_hours]
        top = heapq.nlargest(LISTED_RUNS_COUNT, top, key=lambda page: page.gpu_hours or 0)
        query = replace(query, before=pages[-1].id)
    return tuple(
        RunUsage(
            id=page.id,
            handle=page.handle,
            project=page.project,
            user=page.by,
            display_name=page.by_display_name,
            state=page.state,
            gpu_hours=page.gpu_hours or 0,
        )
        for page in top
    )
