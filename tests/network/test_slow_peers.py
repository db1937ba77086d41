"""Requests that must outlast a slow peer, an unanswered try or a silent address. The limits are shortened."""

import asyncio
import sys
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from redis import RedisError
from support.servers.silent_link import LIVE, NAME, SilentLink, resolve_name

from ffd.errors import Refusal, Unavailable
from ffd.plugins.blobs import s3
from ffd.plugins.blobs.settings import BlobSettings
from ffd.plugins.event_sink import SinkContext, SinkSettings
from ffd.plugins.sinks.redis import RedisSink
from ffd.portable.keepalive import WAITING_NOTICE
from ffd.sdk import calls
from ffd.sdk.blob_store import client as blob_client
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.results.stored_input import StoredInput

pytestmark = [pytest.mark.anyio, pytest.mark.process]

KEYS = {"access_key_id": "key", "secret_access_key": "secret", "region": "us-east-1"}


@pytest.fixture
def anyio_backend():
    return "asyncio"


@asynccontextmanager
async def serving(handle):
    async with RawTestServer(handle, host=LIVE) as server:
        yield f"http://{LIVE}:{server.port}"


async def test_the_daemons_bucket_limits_silence_but_lets_slow_transfers_finish(monkeypatch):
    async def handle(request):
        await request.release()
        response = web.StreamResponse(headers={"Content-Length": "30", "ETag": "1"})
        if request.path.endswith("late"):
            await asyncio.sleep(4)
            return web.Response(headers={"ETag": "1"})
        await response.prepare(request)
        for _ in range(30):
            await asyncio.sleep(0.1)
            await response.write(b"x")
        return response

    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(s3, "SILENCE_S", 2)
    monkeypatch.setattr(s3, "RETRIES", {"max_retries": 0})
    async with serving(handle) as url:
        settings = BlobSettings(url="s3://bucket/ffd", endpoint=url, **KEYS)
        store = s3.S3BlobStore(settings)
        monkeypatch.setenv("AWS_TIMEOUT", "1s")
        impatient_store = s3.S3BlobStore(settings)
        transfers = [store.get("slow"), store.put("late", bytes(s3.LARGE_UPLOAD_BYTES))]
        failures = [store.get("late"), impatient_store.get("slow")]
        results = await asyncio.gather(*transfers, *failures, return_exceptions=True)
    assert results[:2] == [b"x" * 30, None]
    assert [type(error) for error in results[2:]] == [Unavailable, Unavailable]


async def test_the_workflow_client_retries_even_if_a_dead_connection_took_long_to_notice(monkeypatch):
    keys = []

    async def handle(request):
        keys.append(request.headers["Idempotency-Key"])
        if len(keys) == 2:
            await asyncio.Event().wait()
        return web.json_response({})

    async with serving(handle) as url:
        client = calls.Calls(url, "any", "team")
        await client.ask("POST", "/", {})
        monkeypatch.setattr(calls, "CALL_S", 2)
        monkeypatch.setattr(calls, "AWAY_S", 1)
        assert await client.ask("POST", "/", {}) == {}
        client.cut()
    assert keys[1] == keys[2]


async def test_only_a_transfer_that_blocks_the_program_postpones_its_timeouts(monkeypatch, tmp_path, capsys):
    async def handle(request):
        await asyncio.sleep(0.5)
        return web.json_response({"code": "not_found", "detail": "no such blob", "status": 404}, status=404)

    async with serving(handle) as url:
        env = {"ADDRESS": url, "TOKEN": "any", "TASK": "train", "KEEPALIVE_MS": "50", "SPOOL_DIR": str(tmp_path)}
        for name, value in env.items():
            monkeypatch.setenv(f"FFD_{name}", value)
        assert not await asyncio.to_thread(BlobClient.for_task().has, "0" * 64)
        assert WAITING_NOTICE not in capsys.readouterr().err
        with pytest.raises(Refusal):
            await asyncio.to_thread(open, StoredInput(uri=f"ffd://team/{'0' * 64}"))
        assert WAITING_NOTICE in capsys.readouterr().err


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's socket filters")
@pytest.mark.parametrize(("scheme", "first_byte"), [("redis", b"*"), ("rediss", b"\x16")])
async def test_the_redis_sink_skips_a_silent_address(monkeypatch, scheme, first_byte):
    received = []

    async def accept(reader, writer):
        received.append(await reader.read(1))
        writer.close()

    resolve_name(monkeypatch)
    server = await asyncio.start_server(accept, LIVE, 0)
    async with server, SilentLink(server.sockets[0].getsockname()[1]) as link:
        settings = SinkSettings(name="sink", kind="redis", url=f"{scheme}://{NAME}:{link.port}")
        sink = RedisSink(settings, SinkContext("0", None))
        with pytest.raises(RedisError):
            await sink.connect()
        await sink.close()
    assert set(received) == {first_byte}


async def upload_four(handle):
    async with serving(handle) as url:
        client = BlobClient(url, "any", "team")
        client.retries.has_connected = True
        client._connections._may_upgrade = False
        data = bytes(blob_client.MIN_DIRECT_BYTES)
        await asyncio.gather(*(asyncio.to_thread(client.put_as, digit * 64, data) for digit in "1234"))


@pytest.mark.parametrize("timeout_s", [1.0, 0.2], ids=["four would time out", "even one does"])
async def test_uploads_to_a_slow_bucket_go_one_at_a_time_and_finish(monkeypatch, timeout_s):
    active, overlaps = [], []

    async def handle(request):
        await request.release()
        active.append(request)
        try:
            await asyncio.sleep(0.3)
            overlaps.append(len(active))
        finally:
            active.remove(request)
        return web.Response(status=204)

    monkeypatch.setattr(blob_client, "SILENCE_S", timeout_s)
    await upload_four(handle)
    assert overlaps[-3:] == [1, 1, 1]


async def test_uploads_to_a_fast_bucket_overlap_after_the_first():
    paths, others = [], asyncio.Barrier(3)

    async def handle(request):
        await request.release()
        paths.append(request.path)
        if len(paths) > 1:
            await asyncio.wait_for(others.wait(), 30)
        return web.Response(status=204)

    await upload_four(handle)
    assert len(paths) == 4
