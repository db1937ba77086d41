"""Export events to a Kafka topic.

The key of a record is the workflow's ID, so a workflow's events share a partition. Each partition has one batch in
flight at a time, so nothing can overtake a refused batch. The broker acknowledges a batch once all in-sync replicas
have it, but before any of them has synced it to disk. `kafka_receipts` detects the losses that this allows.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.conn import create_conn
from aiokafka.errors import (
    KafkaConnectionError,
    MessageSizeTooLargeError,
    ProducerClosed,
    RecordListTooLargeError,
    UnknownTopicOrPartitionError,
)
from aiokafka.partitioner import murmur2

from ffd.errors import Refusal, Unavailable
from ffd.plugins.event_sink import Message, SinkContext, SinkSettings, SinkTraits
from ffd.plugins.sinks.kafka_receipts import KEY_HEADER, POLL_MS, LossDetector, Receipt, Receipts
from ffd.plugins.sinks.tls import tls_context

BATCH_BYTES = 512 * 1024  # half of the broker's default limit; a larger event gets a batch of its own
REQUEST_TIMEOUT_MS = 15_000  # a missing topic is reported only after this time
RECORDS_LOST = "the topic has lost records; continuing from what Kafka holds"


@lru_cache(maxsize=4_096)
def key_hash(workflow: int) -> int:
    """Hash a record's key like Kafka's default partitioner."""
    return int(murmur2(b"%d" % workflow)) & 0x7FFFFFFF


class KafkaSink:
    """A sink that produces a record for each event, with the deduplication key in the header `ffd-key`."""

    def __init__(self, settings: SinkSettings, context: SinkContext) -> None:
        self._settings = settings
        self._topic = settings.topic or "ffd-events"
        self._batch_bytes = BATCH_BYTES
        self._producer: Any = None
        self._consumer: Any = None
        self._partition_count = 0
        self._receipts = context.receipts("kafka", Receipts)

    @staticmethod
    def traits(settings: SinkSettings) -> SinkTraits:
        return SinkTraits()

    async def connect(self) -> None:
        server, tls = self._settings.server, await tls_context(self._settings)
        login = {
            "client_id": "ffd",
            "request_timeout_ms": REQUEST_TIMEOUT_MS,
            "security_protocol": ("SASL_" if server.user else "") + ("SSL" if tls else "PLAINTEXT"),
            "ssl_context": tls,
            "sasl_mechanism": self._settings.sasl_mechanism,
            "sasl_plain_username": server.user or None,
            "sasl_plain_password": server.password if server.user else None,
        }
        options = {"bootstrap_servers": [f"{host}:{port or 9092}" for host, port in server.hosts], **login}
        self._producer = AIOKafkaProducer(**options, enable_idempotence=True, max_batch_size=self._batch_bytes)
        try:
            await self._producer.start()
        except KafkaConnectionError:  # this error omits the cause, which a direct connection raises
            host, port = server.hosts[0]
            (await create_conn(host.strip("[]"), port or 9092, **login)).close()
            raise
        try:
            self._partition_count = len(await self._producer.partitions_for(self._topic))
        except UnknownTopicOrPartitionError:
            raise Unavailable(f"the topic {self._topic} does not exist", hint="create it") from None
        self._consumer = AIOKafkaConsumer(**options, auto_offset_reset="none", fetch_max_wait_ms=POLL_MS)
        await self._consumer.start()
        self._losses = LossDetector(self._consumer, self._topic, self._partition_count, self._receipts)

    async def last_key(self) -> str | None:
        await self._losses.rewind()
        return self._receipts.last_key

    async def send(self, messages: Sequence[Message]) -> None:
        if await self._losses.is_truncated():  # the client reconnects silently after a broker's restart
            raise Unavailable(RECORDS_LOST)
        by_partition: dict[int, list[Message]] = defaultdict(list)
        for message in messages:
            by_partition[key_hash(message.event.workflow_id) % self._partition_count].append(message)
        sends = (self._send_to(partition, its_messages) for partition, its_messages in by_partition.items())
        error = next(filter(None, await asyncio.gather(*sends, return_exceptions=True)), None)
        if isinstance(error, Refusal):  # the producer's sequence numbers now have a gap, so it cannot continue
            await self.close()
            await self.connect()
        if error is not None:
            raise error
        self._receipts.last_key = messages[-1].key

    async def _send_to(self, partition: int, messages: Sequence[Message]) -> None:
        while messages:
            batch = self._producer.create_batch()
            for message in messages:
                key, headers = b"%d" % message.event.workflow_id, [(KEY_HEADER, message.key.encode())]
                # The event's own time would make a replayed record expire early.
                if batch.append(key=key, value=message.body, timestamp=None, headers=headers) is None:
                    break
            count, size_bytes = batch.record_count(), batch.size()
            try:
                stored = await (await self._producer.send_batch(batch, self._topic, partition=partition))
            except MessageSizeTooLargeError, RecordListTooLargeError:
                if count > 1:
                    self._batch_bytes = min(self._batch_bytes, size_bytes // 2)
                raise Refusal("larger than the topic's max.message.bytes", code="limit") from None
            previous = self._receipts.partitions.get(partition)
            if previous is not None and 0 <= stored.offset <= previous.offset:  # lost while this batch was in flight
                raise Unavailable(RECORDS_LOST)
            if stored.offset >= 0:  # the response to a repeated batch may have no offset
                self._receipts.partitions[partition] = Receipt(stored.offset + count - 1, messages[count - 1].key)
            messages = messages[count:]

    async def close(self) -> None:
        await asyncio.gather(self._close_producer(), self._close_consumer(), return_exceptions=True)

    async def _close_consumer(self) -> None:
        consumer, self._consumer = self._consumer, None
        if consumer is not None:
            await consumer.stop()

    async def _close_producer(self) -> None:
        producer, self._producer = self._producer, None
        if producer is not None:
            # `stop` waits for unconfirmed batches without a time limit, and there is no public way to discard them.
            producer._message_accumulator.fail_all(ProducerClosed())
            try:
                await producer.stop()
            finally:
                await producer.client.close()
