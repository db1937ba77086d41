"""Export events to a subject of a NATS JetStream stream.

The messages of a batch are in flight together. Each names its predecessor in `Nats-Expected-Last-Msg-Id`, because
JetStream would otherwise store the messages that follow a refused one. The client never reconnects by itself: it would
resend old messages, and hide a restart in which the server may have lost some.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import msgspec
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.errors import NoServersError
from nats.js.api import RetentionPolicy
from nats.js.errors import NotFoundError

from ffd.errors import Refusal, Unavailable
from ffd.plugins.event_sink import Message, SinkContext, SinkSettings, SinkTraits
from ffd.plugins.sinks.tls import tls_context

ID_HEADER, PREDECESSOR_HEADER = "Nats-Msg-Id", "Nats-Expected-Last-Msg-Id"
HEADER_BYTES = 256  # the server's size limit includes the headers, but the client checks only the body
API_SUBJECTS = "$JS.API.STREAM.NAMES, $JS.API.STREAM.INFO.*, $JS.API.STREAM.MSG.GET.*"
TOO_LARGE, WRONG_PREDECESSOR = 10054, 10070  # JetStream's error codes


class _Error(msgspec.Struct):
    err_code: int = 0
    description: str = ""


class _Ack(msgspec.Struct):
    stream: str = ""
    error: _Error | None = None


_decode_ack = msgspec.json.Decoder(_Ack).decode


class NatsSink:
    """A sink that publishes each event with its deduplication key as the message ID."""

    def __init__(self, settings: SinkSettings, context: SinkContext) -> None:
        self._settings = settings
        self._subject = settings.topic or "ffd-events"
        self._client = Client()
        self._jetstream = self._client.jetstream()
        self._stream = ""
        self._window = SinkTraits().batch_count  # messages in flight
        self._inbox = self._client.new_inbox()
        self._replies: dict[str, bytes] = {}  # to the messages in flight, by reply subject
        self._expected_count = 0
        self._answered = asyncio.Event()
        self._connection_error: Exception | None = None
        self._denial: Unavailable | None = None

    @staticmethod
    def traits(settings: SinkSettings) -> SinkTraits:
        return SinkTraits()

    async def connect(self) -> None:
        server = self._settings.server
        try:
            await self._client.connect(
                [f"{server.scheme}://{host}:{port or 4222}" for host, port in server.hosts],
                name="ffd",
                user=server.user if server.password else None,
                password=server.password or None,
                token=None if server.password else server.user or None,
                tls=await tls_context(self._settings),
                allow_reconnect=False,
                max_reconnect_attempts=1,
                reconnect_time_wait=0,
                error_cb=self._on_error,
                closed_cb=self._on_closed,
            )
        except NoServersError as error:
            raise self._connection_error or error from None
        try:
            with self._explaining_timeouts():
                self._stream = await self._jetstream.find_stream_name_by_subject(self._subject)
        except NotFoundError:
            hint = f"create one, e.g. with `nats stream add ffd --subjects {self._subject}`"
            raise Unavailable(f"no JetStream stream takes the subject {self._subject}", hint=hint) from None
        await self._client.subscribe(f"{self._inbox}.*", cb=self._on_reply)

    async def _on_error(self, error: Exception) -> None:
        self._connection_error = error
        if "permissions violation" in str(error).lower():
            hint = f"let the user publish to {self._subject} and {API_SUBJECTS}, and subscribe to _INBOX.>"
            self._denial = Unavailable(str(error), hint=hint)
            self._answered.set()

    @contextmanager
    def _explaining_timeouts(self) -> Iterator[None]:
        """Replace a timeout with the server's permission error, if there is one.

        NATS never replies to a forbidden request. It reports the error separately.
        """
        try:
            yield
        except TimeoutError as error:
            raise self._denial or error from None

    async def _on_closed(self) -> None:
        self._answered.set()

    async def _on_reply(self, reply: Msg) -> None:
        self._replies[reply.subject] = reply.data
        if len(self._replies) == self._expected_count:
            self._answered.set()

    async def last_key(self) -> str | None:
        with self._explaining_timeouts():
            info = await self._jetstream.stream_info(self._stream)
        if not info.state.last_seq:
            return ""
        if info.config.retention != RetentionPolicy.LIMITS:  # consumers remove messages in any order
            return None
        try:
            with self._explaining_timeouts():
                last = await self._jetstream.get_last_msg(self._stream, self._subject)
        except NotFoundError:  # expired or purged
            return None
        return (last.headers or {}).get(ID_HEADER)

    async def send(self, messages: Sequence[Message]) -> None:
        if any(len(message.body) + HEADER_BYTES > self._client.max_payload for message in messages):
            raise Refusal(f"larger than the server's max_payload of {self._client.max_payload} bytes", code="limit")
        while messages:
            stored_count = await self._publish(messages[: self._window])
            # Another writer to the stream breaks the chain, so adapt its length to what gets through.
            self._window = min(2 * stored_count, SinkTraits().batch_count)
            messages = messages[stored_count:]

    async def _publish(self, messages: Sequence[Message]) -> int:
        """Publish a chain of messages, and return how many of the first ones are stored, which is at least one.

        This does not use the library's `publish_async`, whose result never arrives if JetStream responds with an error.
        """
        self._replies, self._expected_count = {}, len(messages)
        self._answered.clear()
        predecessor: dict[str, str] = {}
        for index, message in enumerate(messages):
            headers = {ID_HEADER: message.key, **predecessor}
            await self._client.publish(self._subject, message.body, f"{self._inbox}.{index}", headers)
            predecessor = {PREDECESSOR_HEADER: message.key}
        await self._answered.wait()
        for index in range(len(messages)):
            reply = self._replies.get(f"{self._inbox}.{index}")
            if not reply:
                reason = "the connection was closed" if reply is None else "the stream is not available"
                raise self._denial or Unavailable(reason)
            ack = _decode_ack(reply)
            if ack.error is None and ack.stream:
                continue
            if ack.error is None:
                raise Unavailable(f"something other than JetStream responds on the subject {self._subject}")
            if ack.error.err_code == WRONG_PREDECESSOR and index:
                return index
            if ack.error.err_code == TOO_LARGE:
                raise Refusal("larger than the stream's max_msg_size", code="limit")
            raise Unavailable(f"JetStream error {ack.error.err_code}: {ack.error.description}")
        return len(messages)

    async def close(self) -> None:
        if self._client.options:  # `connect` was called
            await self._client.close()
