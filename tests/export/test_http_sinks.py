"""Test how the webhook and OTLP sinks treat responses, and the export commands with a real daemon."""

import json
import math
from contextlib import asynccontextmanager
from functools import partial

import aiohttp
import anyio
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from click.testing import CliRunner

from ffd.cli.main import main
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.errors import Refusal
from ffd.host.config import settings
from ffd.plugins.event_sink import RetryLater, SinkContext, SinkSettings
from ffd.plugins.sinks.otlp import OtlpSink
from ffd.plugins.sinks.webhook import WebhookSink, slack_body
from ffd.testing.conformance import sink as suite

pytestmark = [pytest.mark.anyio, pytest.mark.process]


@pytest.fixture
def anyio_backend():
    return "asyncio"


@asynccontextmanager
async def endpoint(**response):
    """Yield the URL of a server that always gives the same response, and a stream of (request, body)."""
    sender, requests = anyio.create_memory_object_stream(math.inf)

    async def handle(request):
        sender.send_nowait((request, await request.json()))
        return web.Response(**response)

    async with sender, requests, RawTestServer(handle) as server:
        yield f"http://127.0.0.1:{server.port}", requests


async def send_one(sink_type, url, **options):
    kind = "otlp" if sink_type is OtlpSink else "webhook"
    sink = sink_type(SinkSettings(name="a", kind=kind, url=url, **options), SinkContext(suite.SOURCE, suite._history))
    await sink.connect()
    try:
        await sink.send(suite.MESSAGES[:1])
    except RetryLater as error:
        return error.delay_ms
    except Refusal as error:
        return error.code
    finally:
        await sink.close()
    return "sent"


@pytest.mark.parametrize(
    ("sink_type", "response", "result"),
    [
        (WebhookSink, {"status": 204}, "sent"),
        (WebhookSink, {"status": 200, "body": b"x" * 100_000}, "sent"),
        (WebhookSink, {"status": 307, "headers": {"Location": "/elsewhere"}}, 0),
        (WebhookSink, {"status": 400}, "invalid"),
        (WebhookSink, {"status": 401}, 0),
        (WebhookSink, {"status": 410}, math.inf),
        (WebhookSink, {"status": 413}, "limit"),
        (WebhookSink, {"status": 429, "headers": {"Retry-After": "7"}}, 7_000),
        (WebhookSink, {"status": 503, "headers": {"Retry-After": "Fri, 01 Jan 2100 00:00:00 GMT"}}, 3_600_000),
        (WebhookSink, {"status": 500, "headers": {"Retry-After": "soon"}}, 0),
        (OtlpSink, {"status": 200}, "sent"),
        (OtlpSink, {"text": '{"partialSuccess": {}}'}, "sent"),
        (OtlpSink, {"text": '{"partialSuccess": {"rejectedSpans": "1"}}'}, "invalid"),
        (OtlpSink, {"status": 413}, "invalid"),
        (OtlpSink, {"status": 404}, 0),
        (OtlpSink, {"status": 503}, 0),
    ],
)
async def test_a_response_means_success_a_refusal_or_a_retry(sink_type, response, result):
    async with endpoint(**response) as (url, requests):
        assert await send_one(sink_type, url) == result
        assert requests.statistics().current_buffer_used == 1


async def test_a_gone_endpoint_is_reported_with_the_servers_reason():
    async with endpoint(status=410, text="channel_is_archived") as (url, _):
        sink = WebhookSink(SinkSettings(name="a", kind="webhook", url=url), SinkContext(suite.SOURCE, suite._history))
        await sink.connect()
        try:
            with pytest.raises(RetryLater, match=r"delivery has stopped.*HTTP 410 channel_is_archived"):
                await sink.send(suite.MESSAGES[:1])
        finally:
            await sink.close()


async def test_credentials_and_headers_are_sent():
    async with endpoint() as (url, requests):
        await send_one(OtlpSink, url.replace("//", "//me:p%40@"), headers={"X-Key": "k"})
        request, _ = await requests.receive()
    assert request.path == "/v1/traces"
    assert (request.headers["authorization"], request.headers["x-key"]) == ("Basic bWU6cEA=", "k")


def test_text_from_users_cannot_mention_anybody_in_slack():
    body = json.loads(slack_body(suite._message(0, text="<!channel> & *more*").event))
    assert (body["text"], body["mrkdwn"]) == ("train.1 (research/llm): &lt;!channel&gt; &amp; *more*", False)


async def test_slack_gets_a_backlog_as_one_message_and_then_a_pause(monkeypatch):
    due_s, messages = [], [suite._message(number, text="failed\nagain") for number in range(30)]

    async def sleep_until(deadline_s):
        due_s.append(deadline_s)

    monkeypatch.setattr(anyio, "sleep_until", sleep_until)
    async with endpoint() as (url, requests):
        config = SinkSettings(name="a", kind="webhook", url=url, format="slack")
        assert WebhookSink.traits(config).batch_count == len(messages)
        sink, started_s = WebhookSink(config, SinkContext(suite.SOURCE, suite._history)), anyio.current_time()
        await sink.connect()
        await sink.send(messages)
        await sink.send(messages[:1])
        await sink.close()
        assert [len(requests.receive_nowait()[1]["text"].splitlines()) for _ in range(2)] == [30, 1]
    assert due_s[0] < started_s and started_s + 1 <= due_s[1]


async def test_slack_hears_of_a_run_that_needs_attention(tmp_path):
    async with endpoint() as (url, requests):
        sinks = [{"name": "chat", "kind": "webhook", "url": url, "format": "slack"}]
        daemon = {"state_dir": str(tmp_path), "runtime": "virtual", "store": "memory"}
        config = settings.build({"daemon": daemon, "export": {"sinks": sinks}}, "test")
        async with bootstrap.running(config) as running, await Client.connect(running.address) as client:
            await client.submit(b"{name: llm, tasks: {a: {run: x, timeout: {step: 1s}, env: {VIRTUAL_DURATION: 1h}}}}")
            _, body = await requests.receive()
            assert body["text"].startswith("llm.1 (default): a[0]#1 needs attention: no step was reported")


async def test_slack_hears_of_failed_runs_and_operators_can_list_and_replay(tmp_path):
    async with endpoint() as (url, requests):
        (tmp_path / "url").write_text(f"{url}/services/hunter2hunter2\n")
        sinks = [
            {"name": "chat", "kind": "webhook", "url_file": str(tmp_path / "url"), "format": "slack"},
            {"name": "dead", "kind": "redis", "url_file": str(tmp_path / "missing")},
        ]
        daemon = {"state_dir": str(tmp_path), "runtime": "virtual", "store": "memory"}
        config = settings.build({"daemon": daemon, "export": {"sinks": sinks}}, "test")
        async with bootstrap.running(config) as running, await Client.connect(running.address) as client:

            async def ffd(*args):
                invoke = partial(CliRunner().invoke, main, ["--address", running.address, *args])
                return (await anyio.to_thread.run_sync(invoke)).output

            await client.submit(b"{name: good, tasks: {a: {run: x}}}")
            await client.submit(b"{name: bad, tasks: {a: {run: x, env: {VIRTUAL_EXIT: '3'}}}}")
            request, body = await requests.receive()
            assert request.path == "/services/hunter2hunter2" and body["text"].startswith("bad.1 (default): ")
            listed = await ffd("export", "ls", "-o", "wide")
            assert url in listed and "dead: last error at" in listed and "hunter2" not in listed
            assert "exactly one of" in await ffd("export", "replay", "chat")
            assert "no sink named 'chit'" in await ffd("export", "replay", "chit", "--all")
            assert await ffd("export", "replay", "chat", "--all") == "chat continues after 0.0\n"
            replayed, same = await requests.receive()
            assert same == body and replayed.headers["webhook-id"] != request.headers["webhook-id"]
            assert (await ffd("audit", "-o", "json")).count('"replay_sink"') == 1
            connector = aiohttp.UnixConnector(running.address.removeprefix("unix:"))
            async with aiohttp.ClientSession("http://localhost", connector=connector) as http:
                assert len((await (await http.get("/api/v1/sinks")).json())["sinks"]) == 2
                reply = await http.post("/api/v1/sinks/dead/replay", json={"after": "1.0"})
                assert (await reply.json())["position"] == "1.0"
