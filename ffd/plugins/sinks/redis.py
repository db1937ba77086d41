"""Export events to a Redis stream.

Redis can lose acknowledged writes, so the export's position, which is the last `Message.key`, is kept in Redis too.
One script writes it together with the entries, and both are therefore lost or kept together. Entries get automatic IDs,
so a stream can take replays, have several writers and be trimmed.
"""

import ssl
from collections.abc import Mapping, Sequence
from typing import Any

from redis.asyncio import Connection, Redis, SSLConnection
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from ffd.errors import Unavailable
from ffd.plugins.event_sink import Message, SinkContext, SinkSettings, SinkTraits
from ffd.portable import tcp

# Lua that sets `held` to the stored position, or to "" if the stream has been deleted. KEYS: the names of the stream
# and of the position. `pcall` lets a user without the permission for EXISTS continue.
_HELD = "local held = redis.pcall('EXISTS', KEYS[1]) ~= 0 and redis.call('GET', KEYS[2]) or ''\n"
# ARGV: the expected position, and then a line of `KEY JSON` per message. The client
# library takes much longer to encode thousands of arguments than the script takes to split one.
APPEND = f"""{_HELD}
if held ~= ARGV[1] then return 0 end
local lines, start, key = ARGV[2], 1, nil
while start <= #lines do
    local space, stop = string.find(lines, ' ', start, true), string.find(lines, '\\n', start, true)
    key = string.sub(lines, start, space - 1)
    redis.call('XADD', KEYS[1], '*', 'key', key, 'event', string.sub(lines, space + 1, stop - 1))
    start = stop + 1
end
redis.call('SET', KEYS[2], key)
return 1
"""


class _Connection(Connection):
    """A connection that tries a name's next address if one is silent. The library has no option for that."""

    def _connection_arguments(self) -> Mapping[str, Any]:
        return {**super()._connection_arguments(), "happy_eyeballs_delay": tcp.NEXT_ADDRESS_S}


class _TlsConnection(_Connection, SSLConnection):
    """The same with TLS."""


class RedisSink:
    """A sink that appends an entry with the fields `key` and `event` for each event."""

    def __init__(self, settings: SinkSettings, context: SinkContext) -> None:
        server = settings.server
        host, port = server.hosts[0]
        self._stream = settings.topic or "ffd-events"
        self._position_name = f"{self._stream}:position:{context.source}"
        self._last_key = ""
        self._client = Redis(
            host=host.strip("[]"),
            port=port or 6379,
            db=int(server.path.strip("/") or 0),
            username=server.user or None,
            password=server.password or None,
            ssl=settings.uses_tls,
            ssl_exclude_verify_flags=[ssl.VERIFY_X509_STRICT],  # as in `default_context`
            ssl_ca_certs=settings.tls_ca or None,
            ssl_certfile=settings.tls_cert or None,
            ssl_keyfile=settings.tls_key or None,
            retry=Retry(NoBackoff(), 0),
            socket_timeout=None,
            decode_responses=True,
        )
        self._client.connection_pool.connection_class = _TlsConnection if settings.uses_tls else _Connection

    @staticmethod
    def traits(settings: SinkSettings) -> SinkTraits:
        return SinkTraits()

    async def connect(self) -> None:
        await self.last_key()

    async def last_key(self) -> str:
        self._last_key = str(await self._client.eval(f"{_HELD}return held", 2, self._stream, self._position_name))
        return self._last_key

    async def send(self, messages: Sequence[Message]) -> None:
        lines = b"".join([b"%b %b\n" % (message.key.encode(), message.body) for message in messages])
        if not await self._client.eval(APPEND, 2, self._stream, self._position_name, self._last_key, lines):
            # The client library reconnects silently, so this may be the only sign of a restart.
            raise Unavailable("the stream's position changed unexpectedly; continuing from what Redis holds")
        self._last_key = messages[-1].key

    async def close(self) -> None:
        await self._client.aclose()
