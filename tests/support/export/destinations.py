"""A real server for each kind of sink, with a consumer. Each class is a `Destination` of the conformance suite."""

import json
import os
import shutil
import ssl
import uuid
from contextlib import ExitStack, asynccontextmanager, contextmanager
from urllib.parse import quote

from ffd.plugins.event_sink import SinkContext, SinkSettings
from ffd.plugins.sinks.clickhouse import ClickHouseSink
from ffd.plugins.sinks.kafka import KafkaSink, key_hash
from ffd.plugins.sinks.nats import NatsSink
from ffd.plugins.sinks.otlp import OtlpSink
from ffd.plugins.sinks.redis import RedisSink
from ffd.plugins.sinks.webhook import WebhookSink
from support.servers import otlp, webhook
from support.servers.certificates import write_certificate
from support.servers.lifecycle import free_ports

PASSWORD = "pa55/w@rd"


class Backend:
    """A running server. With `is_secure`, it uses TLS and a password if it can.

    `reset` creates an empty topic and the `settings` for it. `events` reads the topic. `losing` simulates
    a crash that loses unsynced writes.
    """

    def __init__(self, stack, directory, is_secure):
        directory.mkdir(exist_ok=True)
        (self.port,) = free_ports(1)
        self.certificate = write_certificate(directory / "server.pem") if is_secure else None
        self.password = PASSWORD if is_secure else ""
        self.tls = ssl.create_default_context(cafile=self.certificate) if is_secure else None
        self.server = stack.enter_context(self.make_server(directory))

    def configure(self, plain, secure, user="ffd", **more):
        self.topic = f"t{uuid.uuid4().hex}"
        url = f"{secure}://{user}:{quote(PASSWORD, safe='')}@" if self.certificate else f"{plain}://"
        options = {"url": f"{url}127.0.0.1:{self.port}", "tls_ca": str(self.certificate or ""), "topic": self.topic}
        self.settings = SinkSettings(name="out", kind=self.kind, **options | more)

    async def received(self):
        return [(event.get("workflow_id", 0), event["at_ms"]) for event in await self.events()]


class RedisBackend(Backend):
    kind, sink_type = "redis", RedisSink

    def make_server(self, directory):
        from support.servers.redis import redis_server

        return redis_server(directory, self.port, certificate=self.certificate, password=self.password)

    async def reset(self):
        self.configure("redis", "rediss", user="", tls_cert=str(self.certificate or ""))

    def client(self):
        from redis.asyncio import Redis

        pem = self.certificate and str(self.certificate)
        tls = {"ssl": True, "ssl_ca_certs": pem, "ssl_certfile": pem} if pem else {}
        return Redis(host="127.0.0.1", port=self.port, password=self.password or None, **tls)

    @asynccontextmanager
    async def losing(self):
        async with self.client() as client:
            await client.save()
        yield
        self.server.kill()
        self.server.start()

    async def events(self):
        async with self.client() as client:
            return [json.loads(fields[b"event"]) for _, fields in await client.xrange(self.topic)]


class NatsBackend(Backend):
    kind, sink_type = "nats", NatsSink

    def make_server(self, directory):
        from support.servers.nats import nats_server

        return nats_server(directory, self.port, certificate=self.certificate, password=self.password)

    @asynccontextmanager
    async def jetstream(self):
        import nats

        login = {"user": "ffd", "password": PASSWORD, "tls": self.tls} if self.tls else {}
        async with await nats.connect(f"nats://127.0.0.1:{self.port}", **login) as client:
            yield client.jetstream(timeout=60)

    async def reset(self, max_bytes=100_000):
        self.configure("nats", "tls")
        async with self.jetstream() as jetstream:
            subjects = [self.topic, f"{self.topic}.other"]
            await jetstream.add_stream(name=self.topic, subjects=subjects, max_msg_size=max_bytes)

    @asynccontextmanager
    async def losing(self):
        (stream,) = self.server.directory.glob(f"**/streams/{self.topic}")
        earlier = shutil.copytree(stream, self.server.directory / "earlier")
        yield
        self.server.kill()
        shutil.rmtree(stream)
        earlier.rename(stream)
        self.server.start()

    async def events(self):
        async with self.jetstream() as jetstream:
            count = (await jetstream.stream_info(self.topic)).state.messages
            subscription = await jetstream.subscribe("", stream=self.topic, ordered_consumer=True)
            messages = [await subscription.next_msg(60) for _ in range(count)]
        return [json.loads(message.data) for message in messages if message.subject == self.topic]


class KafkaBackend(Backend):
    kind, sink_type = "kafka", KafkaSink
    partition_count = 3

    def make_server(self, directory):
        from support.servers.kafka import kafka_server

        return kafka_server(directory, self.port, certificate=self.certificate, password=self.password)

    def client_options(self):
        login = {"security_protocol": "SASL_SSL", "sasl_plain_username": "ffd", "sasl_plain_password": PASSWORD}
        return {"bootstrap_servers": f"127.0.0.1:{self.port}", "ssl_context": self.tls} | (login if self.tls else {})

    async def reset(self, max_bytes=100_000, compression="producer"):
        from aiokafka.admin import AIOKafkaAdminClient, NewTopic

        self.configure("kafka", "kafkas")
        configs = {"max.message.bytes": str(max_bytes), "compression.type": compression}
        topic = NewTopic(self.topic, self.partition_count, 1, topic_configs=configs)
        admin = AIOKafkaAdminClient(**self.client_options())
        try:
            await admin.start()
            assert [code for _, code, *_ in (await admin.create_topics([topic])).topic_errors] == [0]
        finally:
            await admin.close()

    @asynccontextmanager
    async def losing(self):
        """Truncate the partition of workflow 1. The other partitions keep later events."""
        (segment,) = self.server.directory.glob(f"data/{self.topic}-{key_hash(1) % self.partition_count}/*.log")
        size_bytes = segment.stat().st_size
        yield
        self.server.kill()
        os.truncate(segment, size_bytes)
        self.server.start()

    async def events(self):
        from aiokafka import AIOKafkaConsumer, TopicPartition
        from aiokafka.partitioner import DefaultPartitioner

        numbers, records = list(range(self.partition_count)), []
        async with AIOKafkaConsumer(**self.client_options(), auto_offset_reset="earliest", fetch_max_wait_ms=20) as c:
            partitions = [TopicPartition(self.topic, number) for number in numbers]
            c.assign(partitions)
            for _ in range(sum((await c.end_offsets(partitions)).values())):
                records.append(await c.getone())
        assert all(record.partition == DefaultPartitioner()(record.key, numbers, numbers) for record in records)
        return [json.loads(record.value) for record in records]


class ClickHouseBackend(Backend):
    kind, sink_type = "clickhouse", ClickHouseSink

    def make_server(self, directory):
        from support.servers.clickhouse import clickhouse

        return clickhouse(directory)

    async def reset(self):
        self.configure("http", "https", url=self.server.url, tls_ca="")
        sink = self.sink_type(self.settings, SinkContext("", None))
        await sink.connect()
        await sink.close()
        self.server.query(f"SYSTEM STOP MERGES {self.topic}")  # keep repeats visible

    @asynccontextmanager
    async def losing(self):
        """Drop the first new part, and keep the later ones."""
        parts = f"SELECT name FROM system.parts WHERE table = '{self.topic}' AND active ORDER BY min_block_number"
        count = len(self.server.query(parts).split())
        yield
        self.server.query(f"ALTER TABLE {self.topic} DROP PART '{self.server.query(parts).split()[count].decode()}'")
        self.server.kill()
        self.server.start()

    async def events(self):
        columns = "concat(toString(commit), '.', toString(`index`)) AS id, toUnixTimestamp64Milli(at) AS at_ms, *"
        rows = self.server.query(
            f"SELECT {columns} FROM {self.topic} ORDER BY commit, `index`"
            " SETTINGS output_format_json_quote_64bit_integers = 0 FORMAT JSONEachRow"
        )
        return [row | {"data": json.loads(row["data"])} for row in map(json.loads, rows.splitlines())]


class WebhookBackend(Backend):
    kind, sink_type = "webhook", WebhookSink

    def make_server(self, directory):
        return webhook.webhook_server(directory, self.port, certificate=self.certificate)

    async def reset(self):
        self.configure("http", "https", topic="", key=f"whsec_{'b2xk' * 8} {webhook.KEY}")
        self._earlier_count = len(webhook.received_events(self.server))

    async def events(self):
        return webhook.received_events(self.server)[self._earlier_count :]


class OtlpBackend(Backend):
    kind, sink_type = "otlp", OtlpSink

    def make_server(self, directory):
        return otlp.otlp_server(directory, self.port)

    async def reset(self):
        self.configure("http", "https", url=f"http://127.0.0.1:{self.port}", tls_ca="", topic="")
        self._earlier_count = len(otlp.received_spans(self.server))

    def spans(self):
        return otlp.received_spans(self.server)[self._earlier_count :]

    async def events(self):
        """Return the end of each run, which is the span that has no task."""
        ends = []
        for span in self.spans():
            values = {each["key"]: next(iter(each["value"].values())) for each in span["attributes"]}
            if "ffd.task" not in values:
                at_ms = int(span["endTimeUnixNano"]) // 1_000_000
                ends.append({"workflow_id": int(values["ffd.workflow_id"]), "at_ms": at_ms})
        return ends


BACKENDS = {
    backend.kind: backend
    for backend in (RedisBackend, NatsBackend, KafkaBackend, ClickHouseBackend, WebhookBackend, OtlpBackend)
}


@contextmanager
def backend_of(kind, directory, *, is_secure=False):
    with ExitStack() as stack:
        yield BACKENDS[kind](stack, directory, is_secure)
