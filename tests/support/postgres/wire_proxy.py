"""A loopback proxy that understands the Postgres wire protocol, so that a test can fail one chosen message."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Literal, NamedTuple

from ffd.testing.postgres import USER, PostgresServer

# "cut" closes the connection instead of forwarding the message, and "cut reply" closes it instead of forwarding the
# answer. "hang" forwards nothing more but keeps the connection open, like a frozen client.
Action = Literal["", "cut", "cut reply", "hang"]
ANSWERED = ("startup", "Q", "H", "S")  # Query, Flush and Sync make the server answer.
SQL_PREFIX_BYTES = 48  # Enough to tell ffd's statements apart, but not the variants of one statement.


class Message(NamedTuple):
    """A message from the client.

    Attributes:
        kind: The protocol's letter for the message type, or "startup".
        sql: The start of the statement that the message belongs to, without digits.
        transaction: The earlier statements of the open transaction.
    """

    kind: str
    sql: str
    transaction: frozenset[str]


class WireProxy:
    """A proxy in front of `target`, which can change for later connections. `decide` handles each message."""

    def __init__(self, target: PostgresServer) -> None:
        self.target = target
        self.decide: Callable[[Message], Action] = lambda message: ""
        self.port = 0
        self._tasks: set[asyncio.Task[None]] = set()

    def dsn(self, database: str) -> str:
        return f"postgres://{USER}@127.0.0.1:{self.port}/{database}?sslmode=disable"

    async def __aenter__(self) -> WireProxy:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *exc: object) -> None:
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._tasks.add(task := asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            path = f"{self.target.directory}/.s.PGSQL.{self.target.port}"
            server_reader, server_writer = await asyncio.open_unix_connection(path)
            loses_reply = asyncio.Event()
            replies = asyncio.create_task(_forward_replies(server_reader, writer, loses_reply))
            try:
                await self._forward_requests(reader, server_writer, loses_reply)
            finally:
                replies.cancel()
                server_writer.close()
        self._tasks.discard(task)

    async def _forward_requests(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, loses_reply: asyncio.Event
    ) -> None:
        letter, sql, transaction, prepared = b"", "", frozenset[str](), {}
        while True:
            length = await reader.readexactly(4)
            body = await reader.readexactly(int.from_bytes(length) - 4)
            fields = body.split(b"\0")
            if letter == b"Q":
                sql = _prefix(fields[0])
            elif letter == b"P":
                sql = prepared[fields[0]] = _prefix(fields[1])
            elif letter == b"B":
                sql = prepared[fields[1]]
            action = self.decide(Message(letter.decode() or "startup", sql, transaction))
            if action == "cut":
                return
            if action == "hang":
                await asyncio.Event().wait()
            if action == "cut reply":
                loses_reply.set()
            writer.write(letter + length + body)
            if letter in (b"Q", b"S") and (transaction or sql.startswith("BEGIN")):
                transaction = frozenset() if sql in ("COMMIT", "ROLLBACK") else transaction | {sql}
            letter = await reader.readexactly(1)


def _prefix(sql: bytes) -> str:
    return sql.translate(None, b"0123456789")[:SQL_PREFIX_BYTES].decode()


async def _forward_replies(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, loses: asyncio.Event) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while (data := await reader.read(1 << 16)) and not loses.is_set():
            writer.write(data)
