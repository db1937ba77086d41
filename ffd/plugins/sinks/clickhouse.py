"""Export events to a ClickHouse table, which is created if it is missing.

Insert deduplication would miss a retry with other batch boundaries, so the table replaces repeated rows instead.
Queries must use `FINAL`. The table syncs each insert to disk before the server acknowledges it.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from clickhouse_connect.driver.asyncclient import AsyncClient

from ffd.plugins.clickhouse import INSERT_SETTINGS, connect, translated_errors
from ffd.plugins.event_sink import Message, PublicEvent, SinkContext, SinkSettings, SinkTraits

COLUMNS = {
    "source": "LowCardinality(String)",
    "commit": "UInt64",
    "index": "UInt32",
    "at": "DateTime64(3, 'UTC')",
    "type": "LowCardinality(String)",
    "project": "LowCardinality(String)",
    "workflow": "String",
    "workflow_id": "UInt64",
    "task": "String",
    "item": "Nullable(UInt32)",
    "attempt": "UInt32",
    "text": "String",
    "data": "String",
}
CREATE_TABLE = """
CREATE TABLE IF NOT EXISTS `{table}` ({columns})
ENGINE = ReplacingMergeTree PARTITION BY toYYYYMM(at) ORDER BY (project, workflow_id, commit, `index`, at, source)
SETTINGS fsync_after_insert = 1, fsync_part_directory = 1
"""


class ClickHouseSink:
    """A sink that inserts a row for each event."""

    def __init__(self, settings: SinkSettings, context: SinkContext) -> None:
        self._settings = settings
        self._source = context.source
        self._table = settings.topic or "ffd_events"
        self._client: AsyncClient | None = None

    @staticmethod
    def traits(settings: SinkSettings) -> SinkTraits:
        return SinkTraits(pause_ms=1_000)  # each insert creates a part, and too many parts stop a table

    async def connect(self) -> None:
        settings = self._settings
        self._client = client = await connect(
            settings.url, tls_ca=settings.tls_ca, tls_cert=settings.tls_cert, tls_key=settings.tls_key
        )
        with translated_errors(settings.url):
            if not int(await client.raw_query(f"EXISTS TABLE `{self._table}`")):  # the user may only be able to insert
                columns = ", ".join(f"`{name}` {kind}" for name, kind in COLUMNS.items())
                await client.command(CREATE_TABLE.format(table=self._table, columns=columns))

    async def last_key(self) -> None:
        return None

    async def send(self, messages: Sequence[Message]) -> None:
        assert self._client is not None
        with translated_errors(self._settings.url):
            await self._client.insert(
                self._table,
                [self._row(message.event) for message in messages],
                column_names=list(COLUMNS),
                column_type_names=list(COLUMNS.values()),
                settings=INSERT_SETTINGS,
            )

    def _row(self, event: PublicEvent) -> tuple[object, ...]:
        commit, index = map(int, event.id.split("."))
        subject = (event.project, event.workflow, event.workflow_id, event.task, event.item, event.attempt)
        data = msgspec.json.encode(event.data).decode()
        return (self._source, commit, index, event.at_ms, event.type, *subject, event.text, data)

    async def close(self) -> None:
        if self._client is not None:
            await self._client.close()
