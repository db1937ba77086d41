"""Tests for the usage report and the list of idle GPUs over gRPC and HTTP, including their visibility (S23)."""

from collections.abc import Callable
from pathlib import Path

import aiohttp
import pytest
from support.api.scripted import FixedAuth, served

from ffd.core.pages import IdleReplica, IdleReport, UsagePage, UsageReport
from ffd.errors import Refusal
from ffd.host.config.limits import Limits
from ffd.plugins.ports import Principal

pytestmark = [pytest.mark.anyio, pytest.mark.process]
ROWS = (
    UsagePage(project="team/a", user="ann", model="H100", gpu_hours=3.0, failed_gpu_hours=1.0),
    UsagePage(project="team/b", user="ann", model="A100", gpu_hours=0.5),
    UsagePage(project="teammate", user="ann", model="H100", gpu_hours=100.0),
)


async def usage(since_at_ms: int) -> UsageReport:
    return UsageReport(since_at_ms=since_at_ms, until_at_ms=99, rows=ROWS)


async def test_usage_covers_only_the_callers_projects(tmp_path: Path) -> None:
    async with (
        served(tmp_path, auth=FixedAuth(Principal("u", projects=("team",)))) as daemon,
        daemon.client() as client,
    ):
        daemon.engine.usage = usage
        total = UsagePage(user="ann", gpu_hours=3.5, failed_gpu_hours=1.0, running_gpu_hours=2.5)
        assert await client.usage(7, by=["user"]) == UsageReport(since_at_ms=7, until_at_ms=99, rows=(total,))
        assert [row.project for row in (await client.usage(by=[])).rows] == ["team/a", "team/b"]
        assert [row.project for row in (await client.usage(project="team/a")).rows] == ["team/a"]
        with pytest.raises(Refusal) as refused:
            await client.usage(project="other")
        assert refused.value.code == "forbidden"
        with pytest.raises(Refusal, match="cannot group usage by 'colour'"):
            await client.usage(by=["colour"])


async def test_usage_over_http(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, aiohttp.ClientSession(daemon.http) as session:
        daemon.engine.usage = usage
        async with session.get("/api/v1/usage?since_at_ms=5&by=user,model") as reply:
            rows = (await reply.json())["rows"]
        assert [(row["model"], row["gpu_hours"]) for row in rows] == [("A100", 0.5), ("H100", 103.0)]
        for query in ("by=x", "since_at_ms=-1", "since_at_ms=soon"):
            async with session.get(f"/api/v1/usage?{query}") as reply:
                assert reply.status == 400


async def test_idle_gpus_cover_only_the_callers_projects(tmp_path: Path) -> None:
    async def idle_gpus(min_idle_ms: int, is_selected: Callable[[str], bool]) -> IdleReport:
        projects = filter(is_selected, ("team/a", "team/b", "teammate", "team/c"))
        rows = (IdleReplica(project=each, workflow="w.1", task="t", idle_ms=min_idle_ms) for each in projects)
        return IdleReport(replicas=tuple(rows))

    auth = FixedAuth(Principal("u", projects=("team",)))
    async with (
        served(tmp_path, auth=auth, limits=Limits(page_count=2)) as daemon,
        daemon.client() as client,
        aiohttp.ClientSession(daemon.http) as session,
    ):
        daemon.engine.idle_gpus = idle_gpus
        report = await client.idle_gpus(0)
        assert [(row.project, row.idle_ms) for row in report.replicas] == [("team/a", 0), ("team/b", 0)]
        assert (report.omitted_count, report.replicas[0].stops_in_ms) == (1, None)
        async with session.get("/api/v1/gpus/idle?project=team/c") as reply:
            assert [(row["project"], row["idle_ms"]) for row in (await reply.json())["replicas"]] == [
                ("team/c", 300_000)
            ]
        for query, status in (("project=teammate", 403), ("min_idle_ms=-1", 400), ("min_idle_ms=soon", 400)):
            async with session.get(f"/api/v1/gpus/idle?{query}") as reply:
                assert reply.status == status
