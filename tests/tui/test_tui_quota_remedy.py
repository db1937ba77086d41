"""Apply a quota that `ffd why` suggests, as the dashboard does, on a real daemon."""

import json

import anyio
import pytest
from support.web import web_daemon

from ffd.client.client import Client
from ffd.tui.actions import remedies

pytestmark = [pytest.mark.slow, pytest.mark.process]


def job(name: str, gpu_count: int) -> bytes:
    work = {"run": "work", "resources": {"gpus": gpu_count}, "env": {"VIRTUAL_DURATION": "9h"}}
    return json.dumps({"name": name, "tasks": {"t": work}}).encode()


async def raise_the_quota_of_a_moved_tenant(address: str) -> None:
    async with await Client.connect(address) as client:
        await client.set_tenant("llm", parent="lab")
        await client.set_quota("lab", {"gpus": "4.5"})
        await client.submit(job("first", 4), project="llm")
        ref = str((await client.submit(job("second", 4), project="llm")).workflow)
        (remedy,) = [each for each in remedies(await client.why(ref, "t")).values() if each.verb == "set_quota"]
        assert remedy.preview is not None
        assert [line.plain for line in await remedy.preview(client, ref)] == ["no task would be preempted now"]
        await remedy.apply(client, ref)
        assert [page.nominal for page in await client.quotas("lab") if page.resource == "gpus"] == [8.5]


def test_the_quota_of_a_tenants_parent_is_previewed_and_raised() -> None:
    with web_daemon.running(pretend="2x8:H100") as daemon:
        anyio.run(raise_the_quota_of_a_moved_tenant, daemon.socket)
