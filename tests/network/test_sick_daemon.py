"""Two daemons behind one DNS name, of which the first has lost its database."""

import asyncio
import sys
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest
from support.api.scripted import HELLO, FixedAuth, served
from support.servers.silent_link import DEAD, LIVE, NAME, resolve_name

from ffd.client.client import Client
from ffd.errors import Unavailable
from ffd.plugins.ports import Principal
from ffd.portable import tcp
from ffd.sdk.calls import Calls
from ffd.sdk.http.blocking_retries import BlockingRetries
from ffd.sdk.http.keep_alive import ConnectionPool
from ffd.sdk.http.problems import error_of, parse_problem

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address"),
]
WORKFLOW = "/api/v1/workflows/led.1?project=team"


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
async def site(tmp_path, monkeypatch):
    resolve_name(monkeypatch)
    monkeypatch.setattr(tcp, "_demoted_at_s", {})
    auth = FixedAuth(Principal("user", projects=("team",), permissions=("write",)))
    async with served(tmp_path / "leader", listen=(f"grpc://{LIVE}:0",), auth=auth) as leader:
        leader.engine.add("led", "team")
        port = urlsplit(leader.server.addresses[0]).port
        async with served(tmp_path / "sick", listen=(f"grpc://{DEAD}:{port}",), auth=auth) as sick:
            sick.engine._check = Mock(side_effect=Unavailable("the daemon cannot become the leader"))
            yield SimpleNamespace(address=f"grpc://{NAME}:{port}", sick=sick.engine, leader=leader.engine)


async def test_the_command_line_reaches_the_leader_wherever_it_is(site):
    async with await Client.connect(site.address, project="team", token="any") as client:
        assert (await client.get("led.1")).handle == "led.1"
        assert (await client.submit(HELLO)).handle.startswith("hello.")
        assert site.sick._check.called
        site.leader._check, site.sick._check = site.sick._check, Mock()
        site.sick.add("healed", "team")
        assert (await client.get("healed.1")).handle == "healed.1"


async def test_a_call_in_progress_keeps_its_connection(site):
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def slow_disk_usage(**arguments):
        has_begun.set()
        await may_end.wait()
        return await site.leader.disk_usage(workflow=7)

    outage, site.sick._check = site.sick._check, Mock()
    site.sick.disk_usage = slow_disk_usage
    async with await Client.connect(site.address, project="team", token="any") as client:
        slow = asyncio.create_task(client.disk_usage())
        await asyncio.wait_for(has_begun.wait(), 30)
        site.sick._check = outage
        await client.get("led.1")
        may_end.set()
        assert [run.workflow for run in (await slow).runs] == [7]


async def test_the_sdk_reaches_the_leader(site):
    calls = Calls(site.address, "any", "team")
    try:
        assert (await calls.ask("GET", "/api/v1/workflows/led.1", project="team"))["handle"] == "led.1"
    finally:
        calls.cut()
    assert site.sick._check.called


async def test_a_blocking_client_reaches_the_leader(site):
    def get(target):
        response = pool.request(target.address, "GET", WORKFLOW, None, {"Authorization": "Bearer any"}, 30)
        if response.status != 200:
            raise error_of(target, parse_problem(response.status, response.body), response.status < 500)
        return response.body

    with closing(ConnectionPool(1 << 20)) as pool:
        assert b"led.1" in await asyncio.to_thread(BlockingRetries(site.address, 30, 0, has_connected=True).run, get)
    assert site.sick._check.called
