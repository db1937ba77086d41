"""The plugin interface for event export.

A sink is a class in the entry point group `ffd.sink`. It only talks to its server. The daemon reads the event log,
filters, retries, limits the duration of each call and remembers what was delivered. It creates a new instance for each
connection, and calls it from one task:

    sink = MySink(settings, context)
    await sink.connect()
    await sink.last_key()       # again from time to time while there is nothing to send
    await sink.send(messages)   # any number of times
    await sink.close()          # always, even if `connect` failed or a call was cancelled

`ffd.testing.conformance.sink` tests an implementation.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from ffd.core.pages import PublicEvent
from ffd.errors import Unavailable
from ffd.plugins.support.export_settings import SinkSettings

__all__ = ["Message", "PublicEvent", "RetryLater", "Sink", "SinkContext", "SinkSettings", "SinkTraits", "SinkType"]


class Message(msgspec.Struct, frozen=True, gc=False):
    """An event to deliver.

    Attributes:
        key: The deduplication key, made of letters, digits and dashes. It is the same when a delivery is repeated
            after a failure, and different after `ffd export replay` and in other installations.
        event: The event.
        body: The event as JSON, at most 1,000,000 bytes long.
    """

    key: str
    event: PublicEvent
    body: bytes


class SinkContext(NamedTuple):
    """What the daemon offers to a sink.

    Attributes:
        source: A random, permanent ID of this sink in this installation, in hexadecimal.
        history: Yields the stored events of a workflow, given by its ID, in batches. Each batch restarts the time limit
            of the current call.
        stored: The storage behind `receipts`.
        public_url: The URL under which browsers find the web interface, or "".
    """

    source: str
    history: Callable[[int], AsyncIterator[Sequence[PublicEvent]]]
    stored: dict[str, Any] | None = None
    public_url: str = ""

    def receipts[Receipts: msgspec.Struct](self, name: str, struct: type[Receipts]) -> Receipts:
        """Return a small struct in which a sink can note what its server acknowledged, to detect a loss later.

        Change it in place. The daemon saves it as JSON together with the cursor. It has its default values for a new
        sink and after a replay. `name` is the kind of the sink.
        """
        stored = {} if self.stored is None else self.stored
        receipts = stored[name] = msgspec.json.decode(msgspec.json.encode(stored.get(name, {})), type=struct)
        return receipts


class SinkTraits(NamedTuple):
    """How the daemon should feed a sink.

    Attributes:
        batch_count: The most messages in one call of `send`.
        pause_ms: How long to collect new events after the sink has caught up.
        default_types: The event types to send if the settings name none. Empty means all.
    """

    batch_count: int = 1_000
    pause_ms: int = 100
    default_types: tuple[str, ...] = ()


class RetryLater(Unavailable):
    """The server asked for a pause of `delay_ms`. An infinite pause lasts until a replay or a restart."""

    def __init__(self, message: str, delay_ms: float) -> None:
        super().__init__(message)
        self.delay_ms = delay_ms


class Sink(Protocol):
    """A connection to a destination for events.

    If a method raises anything other than a Refusal from `send`, the daemon closes the sink and tries again with a new
    one. It reports the error after removing the credentials in the settings from its text.
    """

    async def connect(self) -> None: ...

    async def last_key(self) -> str | None:
        """Return the key of the last message that the server holds, "" if it never had one, or None if unknown.

        The daemon continues after that message, which repairs the loss of acknowledged messages. If the server has lost
        some from the middle, return a key from before the first of them. Messages that were consumed or have expired
        are not lost, so they must not make the result go back.
        """
        ...

    async def send(self, messages: Sequence[Message]) -> None:
        """Deliver the messages, and return once the server has acknowledged them all.

        Even if the call fails, a message must never be stored without the earlier messages of its workflow.

        Raise Refusal if the server will never accept one of the messages, and stay usable. The daemon finds that
        message by sending smaller batches, and skips it. If the code is `limit`, it first tries a shortened event.
        """
        ...

    async def close(self) -> None: ...


class SinkType(Protocol):
    """The class of a sink."""

    def __call__(self, settings: SinkSettings, context: SinkContext) -> Sink:
        """Create a sink without connecting. `settings.url` is set even if the operator used `url_file`."""
        ...

    def traits(self, settings: SinkSettings) -> SinkTraits:
        """Return the traits of a sink with these settings. Define this as a static method."""
        ...
