"""Encode events as messages for sinks, and keep messages and batches within size limits."""

from collections.abc import Iterable, Iterator

import msgspec

from ffd.core.pages import PublicEvent
from ffd.daemon.export.cursor import Cursor
from ffd.plugins.event_sink import Message

MAX_EVENT_BYTES = 1_000_000  # leaves room for headers below the default limits of Kafka and NATS
SHORT_FIELD_BYTES = 500  # a shortened event keeps the fields up to this size

_encode = msgspec.json.Encoder().encode


def message_of(cursor: Cursor, event: PublicEvent) -> Message:
    return Message(cursor.key_of(event), event, _encode(event))


def batches(cursor: Cursor, events: Iterable[PublicEvent], most_count: int) -> Iterator[list[Message]]:
    """Group events into batches of at most `MAX_EVENT_BYTES`. A larger event gets a batch of its own."""
    batch: list[Message] = []
    size_bytes = 0
    for event in events:
        message = message_of(cursor, event)
        if batch and (len(batch) == most_count or size_bytes + len(message.body) > MAX_EVENT_BYTES):
            yield batch
            batch, size_bytes = [], 0
        batch.append(message)
        size_bytes += len(message.body)
    if batch:
        yield batch


def shortened(event: PublicEvent) -> PublicEvent:
    """Remove the large fields of `data`, and list their names in `data.omitted`."""
    omitted = [name for name, value in event.data.items() if len(_encode(value)) > SHORT_FIELD_BYTES]
    data = {name: value for name, value in event.data.items() if name not in omitted}
    return msgspec.structs.replace(event, text=event.text[:SHORT_FIELD_BYTES], data=data | {"omitted": omitted})
