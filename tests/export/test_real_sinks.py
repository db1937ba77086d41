"""Test each sink against its real server, with TLS and a password where the server has them."""

import asyncio
import json
import os
import signal
import subprocess
from collections import defaultdict
from contextlib import ExitStack, suppress
from functools import cache

import anyio
import msgspec
import nats
import pytest
from support.e2e.harness import RealDaemon
from support.export.destinations import BACKENDS, PASSWORD, backend_of
from support.servers.lifecycle import free_ports
from support.servers.nats import nats_server
from support.tiers import full_except

from ffd.daemon.export.feed import CLOSE_TIMEOUT_S
from ffd.errors import Refusal, Unavailable
from ffd.plugins.event_sink import SinkContext, SinkSettings
from ffd.plugins.sinks.nats import API_SUBJECTS, NatsSink
from ffd.testing.conformance import sink as suite

PATIENCE_S = 120


@pytest.fixture(scope="module")
def backends(tmp_path_factory):
    """Return a function that gives the shared server of a kind."""
    with ExitStack() as stack:
        yield cache(lambda kind: stack.enter_context(backend_of(kind, tmp_path_factory.mktemp(kind), is_secure=True)))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("check", full_except({"messages_arrive_once_and_in_order"}, suite.CHECKS))
@pytest.mark.parametrize("kind", full_except(set(BACKENDS) - {"otlp"}, BACKENDS))  # Its server builds for minutes.
def test_conformance(backends, kind, check):
    async def run(backend):
        await backend.reset()
        with anyio.fail_after(PATIENCE_S):
            await check(backend)

    anyio.run(run, backends(kind))


@pytest.mark.full
@pytest.mark.parametrize("may_look", [True, False])
def test_a_deleted_redis_stream_is_noticed_with_the_documented_commands(tmp_path, may_look):
    from redis.asyncio import Redis
    from support.servers.lifecycle import free_ports
    from support.servers.redis import redis_server

    from ffd.plugins.sinks.redis import RedisSink

    async def run(port):
        async with Redis(host="127.0.0.1", port=port, db=3) as admin:
            commands = [f"+{name}" for name in ("eval", "get", "set", "xadd", "select", *["exists"] * may_look)]
            await admin.execute_command("ACL", "SETUSER", "ffd", "on", ">pw", "~*", *commands)
            config = SinkSettings(name="a", kind="redis", url=f"redis://ffd:pw@127.0.0.1:{port}/3")
            sink = RedisSink(config, SinkContext(suite.SOURCE, suite._history))
            await sink.connect()
            await sink.send(suite.MESSAGES[:2])
            await admin.xtrim("ffd-events", 0, approximate=False)
            assert await sink.last_key() == suite.MESSAGES[1].key
            await admin.delete("ffd-events")
            if may_look:
                with pytest.raises(Unavailable):
                    await sink.send(suite.MESSAGES[2:3])
            assert await sink.last_key() == ("" if may_look else suite.MESSAGES[1].key)
            await sink.send(suite.MESSAGES[:3])
            assert (await admin.xlen("ffd-events"), await sink.last_key()) == (3, suite.MESSAGES[2].key)
            await sink.close()

    (port,) = free_ports(1)
    with redis_server(tmp_path, port):
        anyio.run(run, port)


@pytest.mark.ci_cases(1)
@pytest.mark.safety
@pytest.mark.parametrize("kind", ["redis", "nats", "kafka", "clickhouse"])
def test_lost_messages_are_detected(backends, kind):
    if kind == "clickhouse" and os.environ.get("FFD_TEST_CLICKHOUSE_URL"):
        pytest.skip("cannot restart a server that was given by URL")
    test_conformance(backends, kind, suite.lost_messages_are_detected)


@pytest.mark.full
@pytest.mark.parametrize("compression", ["gzip", "lz4", "snappy", "zstd"])
def test_kafka_exports_to_a_compressed_topic_and_notices_a_loss(backends, compression):
    backend, stored = backends("kafka"), {}
    own = suite.MESSAGES[::3]  # one workflow, and therefore one partition

    async def run():
        await backend.reset(compression=compression)
        async with suite._connected(backend, stored=stored) as sink:
            for message in own[:3]:
                await sink.send([message])
                assert await sink.last_key() == message.key
        await backend.reset(compression=compression)
        await suite._send(backend, own[:1])
        async with suite._connected(backend, stored=stored) as sink:
            assert await sink.last_key() == own[0].key

    anyio.run(run)


@pytest.mark.full
def test_kafka_tells_loss_from_expiry_and_ignores_the_records_of_other_writers(backends):
    from aiokafka import TopicPartition
    from aiokafka.admin import AIOKafkaAdminClient, RecordsToDelete

    backend, stored = backends("kafka"), {}
    own = suite.MESSAGES[::3]  # one workflow, and therefore one partition

    async def last_key():
        async with suite._connected(backend, stored=stored) as sink:
            return await sink.last_key()

    async def run():
        await backend.reset()
        await suite._send(backend, own[:4], stored=stored)
        await backend.reset()  # a topic that has lost two records, whose offsets were then used again
        await suite._send(backend, own[:2])
        await suite._send(backend, [suite._message(0, suite.OTHER_SOURCE), own[4], own[5]])
        assert await last_key() == own[1].key
        await suite._send(backend, own[2:], stored=stored)
        ((number, receipt),) = stored["kafka"].partitions.items()
        admin = AIOKafkaAdminClient(**backend.client_options())
        try:
            await admin.start()
            await admin.delete_records({TopicPartition(backend.topic, number): RecordsToDelete(receipt.offset + 1)})
        finally:
            await admin.close()
        assert await last_key() == own[-1].key
        await backend.reset()
        assert await last_key() == ""

    anyio.run(run)


async def send(backend, messages, **changes):
    settings = msgspec.structs.replace(backend.settings, **changes)
    sink = backend.sink_type(settings, SinkContext(suite.SOURCE, None))
    try:
        await sink.connect()
        await sink.send(messages)
    finally:
        await sink.close()


@pytest.mark.safety
@pytest.mark.full
@pytest.mark.parametrize("kind", [each for each in BACKENDS if each not in ("clickhouse", "otlp")])
def test_an_unknown_certificate_is_rejected(backends, kind):
    backend = backends(kind)
    anyio.run(backend.reset)
    with pytest.raises(Exception, match="CERTIFICATE_VERIFY_FAILED") as raised:
        anyio.run(lambda: send(backend, suite.MESSAGES[:1], tls_ca=""))
    assert not isinstance(raised.value, Refusal)
    assert anyio.run(backend.events) == []


@pytest.mark.safety
@pytest.mark.full
def test_kafka_reports_a_wrong_password(backends):
    backend = backends("kafka")
    anyio.run(backend.reset)
    with pytest.raises(Exception, match="Invalid username or password"):
        anyio.run(lambda: send(backend, suite.MESSAGES, url=backend.settings.url.replace("pa55", "wrong")))


@pytest.mark.full
@pytest.mark.parametrize("kind", ["kafka", "nats"])
def test_nothing_overtakes_a_refused_message(backends, kind):
    backend, large = backends(kind), suite._message(3, text="x" * 600_000)
    anyio.run(backend.reset)
    with pytest.raises(Refusal, match="larger than"):
        anyio.run(send, backend, [suite.MESSAGES[0], large, suite.MESSAGES[6]])
    assert anyio.run(backend.received) == [(1, suite.AT_MS)]


@pytest.mark.full
def test_nats_shares_a_stream_with_another_writer_and_names_a_missing_stream(backends):
    backend = backends("nats")

    async def run():
        await backend.reset()
        async with backend.jetstream() as jetstream, anyio.create_task_group() as group:

            async def disturb():
                while True:
                    await jetstream.publish(f"{backend.topic}.other", b"")

            group.start_soon(disturb)
            await send(backend, [suite._message(number) for number in range(300)])
            group.cancel_scope.cancel()
        assert [at_ms - suite.AT_MS for _, at_ms in await backend.received()] == list(range(300))
        with pytest.raises(Unavailable, match="no JetStream stream takes the subject nowhere"):
            await send(backend, suite.MESSAGES, topic="nowhere")

    anyio.run(run)


@pytest.mark.full
def test_redis_tells_loss_from_trimming(backends):
    backend = backends("redis")

    async def run():
        await backend.reset()
        async with suite._connected(backend) as sink, backend.client() as client:
            await sink.send(suite.MESSAGES[:2])
            await client.xtrim(backend.topic, maxlen=0, approximate=False)
            assert await sink.last_key() == suite.MESSAGES[1].key
            await client.flushall()
            with pytest.raises(Unavailable, match="position changed"):
                await sink.send(suite.MESSAGES[2:])
            assert (await sink.last_key(), await backend.events()) == ("", [])

    anyio.run(run)


@pytest.mark.safety
@pytest.mark.full
def test_nats_does_not_fall_back_to_plain_text(tmp_path):
    with backend_of("nats", tmp_path) as backend:
        anyio.run(backend.reset)
        with pytest.raises(Exception, match=r"(?i)secure|tls|ssl"):
            anyio.run(lambda: send(backend, suite.MESSAGES, url=backend.settings.url.replace("nats:", "tls:")))
        assert anyio.run(backend.events) == []


@pytest.mark.full
@pytest.mark.parametrize("kind", ["kafka", "nats", "redis", "webhook"])
def test_a_sink_whose_server_hangs_can_be_abandoned_without_leaving_tasks(backends, kind):
    backend = backends(kind)

    async def run():
        await backend.reset()
        tasks = asyncio.all_tasks()
        sink = backend.sink_type(backend.settings, SinkContext(suite.SOURCE, None))
        await sink.connect()
        await sink.send(suite.MESSAGES[:1])
        backend.server._process.send_signal(signal.SIGSTOP)
        try:
            with anyio.move_on_after(0.3) as sending:
                await sink.send(suite.MESSAGES[1:])
            with anyio.move_on_after(CLOSE_TIMEOUT_S):
                await sink.close()
            if left := asyncio.all_tasks() - tasks:
                _, left = await asyncio.wait(left, timeout=5)
            assert sending.cancelled_caught and not left
        finally:
            backend.server._process.send_signal(signal.SIGCONT)
        await send(backend, suite.MESSAGES)
        await suite._expect(backend, suite.MESSAGES)

    anyio.run(run)


# ------------------------------------------------------------------------------------------------------------ kill -9

WORKFLOW = json.dumps({"name": "load", "tasks": {"work": {"run": "true", "foreach": list(range(8))}}}).encode()


@pytest.mark.ci_cases(1)
@pytest.mark.safety
@pytest.mark.parametrize("kind", full_except({"redis", "webhook"}, BACKENDS))
def test_a_consumer_gets_every_event_although_the_daemon_and_the_server_are_killed(kind, tmp_path):
    with backend_of(kind, tmp_path / "server") as backend:
        anyio.run(backend.reset)
        options = {name: getattr(backend.settings, name) for name in ("name", "kind", "url", "topic", "key")}
        lines = [f"{name} = {json.dumps(value)}" for name, value in options.items()]
        (tmp_path / "ffd.toml").write_text("\n".join(["[[export.sinks]]", *lines]))
        daemon = RealDaemon(tmp_path / "state", "--config", str(tmp_path / "ffd.toml"), "--runtime", "virtual")
        try:
            anyio.run(kill_both, daemon, backend)
        finally:
            daemon.kill()
    assert PASSWORD not in "".join(daemon.lines) and "Traceback" not in "".join(daemon.lines)


async def kill_both(daemon, backend):
    await daemon.start()
    async with daemon.client() as client:
        await submit_until_more_is_sent(client, 20)
        daemon.kill()
    await daemon.start()
    async with daemon.client() as client:
        await submit_until_more_is_sent(client, 20)
        backend.server.kill()
        for _ in range(10):
            last = await client.submit(WORKFLOW)
        async for _ in client.watch(str(last.workflow), token="0.0"):
            pass
        backend.server.start()
        expected = [event async for batch in client.events(token="0.0", follow=False) for event in batch.events]
        with anyio.fail_after(PATIENCE_S):
            while (await client.sinks())[0].state != "idle":
                with suppress(subprocess.TimeoutExpired):
                    await anyio.to_thread.run_sync(daemon.process.wait, 0.1)
        assert [(sink.skipped_count, sink.gap_count) for sink in await client.sinks()] == [(0, 0)]
    if backend.kind == "otlp":
        ends = {(event.workflow_id, event.at_ms) for event in expected if event.type == "workflow.ended"}
        assert ends and ends <= set(await backend.received())
        return
    wanted, got = defaultdict(list), defaultdict(dict)
    for event in json.loads(msgspec.json.encode(expected)):
        wanted[event.get("workflow_id", 0)].append((event["id"], event["type"], event.get("data", {})))
    for event in await backend.events():
        got[event.get("workflow_id", 0)].setdefault(event["id"], (event["id"], event["type"], event.get("data", {})))
    assert {workflow: list(got[workflow].values())[: len(events)] for workflow, events in wanted.items()} == wanted


async def submit_until_more_is_sent(client, least_count):
    """Submit workflows, and return while the sink is in the middle of their events."""
    with anyio.fail_after(PATIENCE_S):
        count, sent_count = 0, (await client.sinks())[0].sent_count
        while count < least_count or (await client.sinks())[0].sent_count == sent_count:
            await client.submit(WORKFLOW)
            count += 1
    await client.submit(WORKFLOW)


@pytest.mark.full
@pytest.mark.parametrize("denied", ["", "ffd-events", *API_SUBJECTS.split(", ")])
def test_nats_names_a_missing_permission(tmp_path, denied):
    allowed = {"ffd-events", "$JS.API.STREAM.CREATE.*", *API_SUBJECTS.split(", ")} - {denied}
    user = {"user": "ffd", "password": "pw", "permissions": {"publish": sorted(allowed), "subscribe": ["_INBOX.>"]}}
    (tmp_path / "nats.conf").write_text(json.dumps({"authorization": {"users": [user]}}, indent=1))
    (port,) = free_ports(1)
    url = f"nats://ffd:pw@127.0.0.1:{port}"

    async def run():
        async with await nats.connect(url) as client:
            await client.jetstream().add_stream(name="ffd", subjects=["ffd-events"])
        sink = NatsSink(SinkSettings(name="events", kind="nats", url=url), SinkContext(suite.SOURCE, None))
        try:
            await sink.connect()
            await sink.send(suite.MESSAGES)
            return await sink.last_key()
        except Unavailable as error:
            return error.message
        finally:
            await sink.close()

    with nats_server(tmp_path, port, config=tmp_path / "nats.conf"):
        expected = f'violation for publish to "{denied.rstrip("*").lower()}' if denied else suite.MESSAGES[-1].key
        assert expected in anyio.run(run)
