"""The list of idle GPUs, shared by the gRPC and HTTP APIs. It covers only the caller's projects (invariant S23)."""

from msgspec.structs import replace

from ffd.api.access import Access
from ffd.api.auth.permissions import ALL
from ffd.api.auth.user_names import display_names
from ffd.api.limits import check_non_negative
from ffd.core.pages import IdleReport


async def idle_gpus(access: Access, min_idle_ms: int, project: str = "") -> IdleReport:
    """List the GPUs that have been idle for at least `min_idle_ms`, in `project` and its sub-projects if given."""
    check_non_negative(min_idle_ms, "min_idle_ms")
    scope = f"{access.check_project(project)}/" if project not in ("", ALL) else ""
    report = await access.engine.idle_gpus(
        min_idle_ms, lambda each: access.may_use(each) and f"{each}/".startswith(scope)
    )
    name_of = await display_names(access.engine)
    shown = tuple(replace(row, display_name=name_of(row.user)) for row in report.replicas[: access.limits.page_count])
    return replace(report, replicas=shown, omitted_count=len(report.replicas) - len(shown))
